//! A role, and the changes to its permissions.
//!
//! The state's hash covers the whole encoding of a role, and each entry needs that hash. So a role
//! keeps its encoding, and a change edits only the bytes of one permission.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use prost::Message;
use quorate_proto::authpb::{self, Permission};

use crate::ranges::Grants;
use crate::records::{Measure, Record};

/// A role.
#[derive(Clone, Debug)]
pub(crate) struct Role {
    /// The permissions, sorted by their first key.
    permissions: Vec<Permission>,
    /// The protobuf encoding of [`Self::to_etcd`], which ends with the permissions.
    encoded: Vec<u8>,
    /// The merged permissions. The first check after a change builds them.
    grants: OnceLock<Arc<Grants>>,
}

impl Role {
    pub(crate) fn new(name: &str, mut permissions: Vec<Permission>) -> Self {
        permissions.sort_by(|left, right| left.key.cmp(&right.key));

        let role = authpb::Role { name: name.to_owned().into(), key_permission: permissions };
        let encoded = role.encode_to_vec();
        Self { permissions: role.key_permission, encoded, grants: OnceLock::new() }
    }

    pub(crate) fn permissions(&self) -> &[Permission] {
        &self.permissions
    }

    /// Returns the keys that the role may read and write.
    pub(crate) fn grants(&self) -> &Arc<Grants> {
        self.grants.get_or_init(|| Arc::new(Grants::of(&self.permissions)))
    }

    /// Returns whether the role has a permission for exactly this range.
    pub(crate) fn has_permission(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.position(key, range_end).is_some()
    }

    /// Adds a permission, which replaces all others for the same range. etcd replaces only the
    /// first permission of a key, so a reduction can have no effect there.
    pub(crate) fn grant(&mut self, permission: Permission) {
        self.revoke(&permission.key, &permission.range_end);

        let end = self.permissions.partition_point(|known| known.key <= permission.key);
        self.splice(end..end, Some(permission));
    }

    /// Removes the permissions for exactly this range. An imported role may have several.
    pub(crate) fn revoke(&mut self, key: &[u8], range_end: &[u8]) {
        while let Some(position) = self.position(key, range_end) {
            self.splice(position..position + 1, None);
        }
    }

    pub(crate) fn to_etcd(&self, name: &str) -> authpb::Role {
        authpb::Role { name: name.to_owned().into(), key_permission: self.permissions.clone() }
    }

    fn position(&self, key: &[u8], range_end: &[u8]) -> Option<usize> {
        let first = self.permissions.partition_point(|known| known.key.as_ref() < key);
        let mut with_key = self.permissions[first..].iter().take_while(|known| known.key == key);
        Some(first + with_key.position(|known| known.range_end == range_end)?)
    }

    /// Replaces the permissions at these positions, both in the list and in its encoding.
    fn splice(&mut self, positions: Range<usize>, permission: Option<Permission>) {
        let end = self.encoded.len() - encoded_len(&self.permissions[positions.end..]);
        let start = end - encoded_len(&self.permissions[positions.clone()]);

        // A role without a name is encoded as nothing but its permissions.
        let added = authpb::Role { key_permission: Vec::from_iter(permission), ..<_>::default() };
        self.encoded.splice(start..end, added.encode_to_vec());
        self.permissions.splice(positions, added.key_permission);
        self.grants = OnceLock::new();
    }
}

impl Record for Role {
    fn measure(&self, _: &str) -> Measure {
        Measure::of(&self.encoded, self.permissions.len())
    }
}

/// Returns the size of permissions within a role. Each has a tag of one byte, and a length.
fn encoded_len(permissions: &[Permission]) -> usize {
    let lengths = permissions.iter().map(Message::encoded_len);
    lengths.map(|length| 1 + prost::length_delimiter_len(length) + length).sum()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::Rng;
    use proptest::test_runner::{RngAlgorithm, TestRng};

    use super::*;

    fn permission(random: &mut TestRng) -> Permission {
        // The longest key needs two bytes for its length.
        let mut key = || vec![b'k'; [0, 1, 2, 3, 200][random.next_u32() as usize % 5]].into();
        Permission {
            key: key(),
            range_end: key(),
            perm_type: (random.next_u32() % 3).cast_signed(),
        }
    }

    #[test]
    fn an_edited_role_equals_one_that_is_sorted_and_encoded_again() {
        let mut random = TestRng::deterministic_rng(RngAlgorithm::XorShift);
        for _ in 0..100 {
            let imported = Vec::from_iter((0..10).map(|_| permission(&mut random)));
            let mut role = Role::new("r", imported);
            let mut plain = role.permissions.clone();

            for _ in 0..50 {
                let changed = permission(&mut random);
                let Permission { key, range_end, .. } = &changed;
                let count = plain.len();
                plain.retain(|known| known.key != key || known.range_end != range_end);
                assert_eq!(role.has_permission(key, range_end), plain.len() < count);

                if random.next_u32().is_multiple_of(2) {
                    role.revoke(key, range_end);
                } else {
                    plain.push(changed.clone());
                    plain.sort_by(|left, right| left.key.cmp(&right.key));
                    role.grant(changed);
                }
                assert_eq!(role.permissions, plain);
                assert_eq!(role.encoded, role.to_etcd("r").encode_to_vec());
            }
        }
    }
}
