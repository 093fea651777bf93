//! Users, and the tables that store them and the roles.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate_codec::{SEEDS, hash_bytes};
use quorate_proto::authpb::{self, UserAddOptions};

/// The name of the first administrator, and of the role that allows everything.
pub const ROOT: &str = "root";

/// The estimated memory of a record, a granted role or a permission, apart from names and keys.
const ITEM_BYTES: u64 = 256;

/// The number of the field `roles` in [`authpb::User`].
const ROLES_FIELD: u32 = 3;

/// The bcrypt hash of a password. The default is empty, and matches no password.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PasswordHash(Bytes);

impl PasswordHash {
    /// Wraps the output of bcrypt. Other bytes could be a password, so they yield the default.
    #[must_use]
    pub fn from_bcrypt(hash: &[u8]) -> Self {
        let hash = hash.trim_ascii_end();
        let is_bcrypt = hash.starts_with(b"$2") && (59..=60).contains(&hash.len());
        if is_bcrypt { Self(Bytes::copy_from_slice(hash)) } else { Self::default() }
    }

    /// Returns the hash in bcrypt's text format.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("PasswordHash(..)")
    }
}

/// A user.
#[derive(Clone, Debug)]
pub struct User {
    /// The hash of the password, or `None` if only a certificate can authenticate the user.
    pub password_hash: Option<PasswordHash>,
    /// The revision of the user's creation or last password change.
    pub password_revision: u64,
    /// The names of the granted roles.
    pub roles: BTreeSet<String>,
    /// The creation number. It differs for a later user with the same name.
    pub number: u32,
}

impl User {
    /// Returns whether the user has the role `root`.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        self.roles.contains(ROOT)
    }

    pub(crate) fn to_etcd(&self, name: &str) -> authpb::User {
        authpb::User {
            name: name.to_owned().into(),
            password: self.password_hash.clone().unwrap_or_default().0,
            roles: self.roles.iter().cloned().collect(),
            options: Some(self.options()),
        }
    }

    fn options(&self) -> UserAddOptions {
        UserAddOptions { no_password: self.password_hash.is_none() }
    }

    /// Returns the encoding of [`Self::to_etcd`], without a copy of each role. Each change of a
    /// user needs it for the state's hash.
    fn encode(&self, name: &str) -> Vec<u8> {
        let password = self.password_hash.clone().unwrap_or_default().0;
        let head = authpb::User { name: name.to_owned().into(), password, ..<_>::default() };
        let mut bytes = head.encode_to_vec();

        for role in &self.roles {
            prost::encoding::string::encode(ROLES_FIELD, role, &mut bytes);
        }

        let tail = authpb::User { options: Some(self.options()), ..<_>::default() };
        bytes.extend(tail.encode_to_vec());
        bytes
    }
}

/// A value in a [`Table`].
pub(crate) trait Record {
    fn measure(&self, name: &str) -> Measure;
}

impl Record for User {
    fn measure(&self, name: &str) -> Measure {
        let mut bytes = self.encode(name);
        bytes.extend(self.password_revision.to_le_bytes());
        bytes.extend(self.number.to_le_bytes());
        Measure::of(&bytes, self.roles.len())
    }
}

/// The hash and the estimated memory of a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measure {
    hash: u64,
    bytes: u64,
}

impl Measure {
    /// Measures a record with this encoding, and this number of roles or permissions.
    pub(crate) fn of(encoded: &[u8], items: usize) -> Self {
        Self { hash: hash(encoded), bytes: encoded.len() as u64 + (1 + items as u64) * ITEM_BYTES }
    }
}

/// Returns a hash that detects accidental differences.
pub(crate) fn hash(bytes: &[u8]) -> u64 {
    hash_bytes(SEEDS[0], bytes, [SEEDS[1], SEEDS[2], SEEDS[3]])
}

/// Records by name, with their combined hash and size. A clone shares the records.
#[derive(Debug)]
pub(crate) struct Table<R> {
    records: BTreeMap<Arc<str>, Arc<Measured<R>>>,
    pub(crate) hash: u64,
    pub(crate) bytes: u64,
}

#[derive(Clone, Debug)]
struct Measured<R> {
    record: R,
    measure: Measure,
}

impl<R> Clone for Table<R> {
    fn clone(&self) -> Self {
        Self { records: self.records.clone(), ..*self }
    }
}

impl<R: Record + Clone> Table<R> {
    pub(crate) fn new() -> Self {
        Self { records: BTreeMap::new(), hash: 0, bytes: 0 }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&R> {
        self.records.get(name).map(|measured| &measured.record)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &R)> {
        self.records.iter().map(|(name, measured)| (name.as_ref(), &measured.record))
    }

    /// Stores a record, and returns the one that it replaces.
    pub(crate) fn put(&mut self, name: &str, record: R) -> Option<R> {
        let previous = self.remove(name);
        let measure = record.measure(name);
        self.hash ^= measure.hash;
        self.bytes += measure.bytes;
        self.records.insert(name.into(), Arc::new(Measured { record, measure }));
        previous
    }

    /// Removes a record. It is copied only if an older view still has it.
    pub(crate) fn remove(&mut self, name: &str) -> Option<R> {
        let Measured { record, measure } = Arc::unwrap_or_clone(self.records.remove(name)?);
        self.hash ^= measure.hash;
        self.bytes -= measure.bytes;
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::View;

    #[test]
    fn a_user_is_encoded_like_its_record_in_etcd() {
        for password_hash in [None, Some(PasswordHash::default()), Some(PasswordHash("$2".into()))]
        {
            for lengths in [&[][..], &[0], &[1, 127, 128]] {
                let roles = lengths.iter().map(|length| "r".repeat(*length)).collect();
                let password_hash = password_hash.clone();
                let user = User { password_hash, password_revision: 1, roles, number: 1 };
                assert_eq!(user.encode("u"), user.to_etcd("u").encode_to_vec());
            }
        }
    }

    #[test]
    fn a_change_of_one_role_does_not_copy_the_other_roles_of_its_user() {
        let mut view = View::default();
        view.add_user("u", None).unwrap();
        view.add_role("a").unwrap();
        view.grant_role("u", "a").unwrap();

        let address = |view: &View| view.user("u").unwrap().roles.get("a").unwrap().as_ptr();
        let before = address(&view);

        view.grant_role("u", ROOT).unwrap();
        assert_eq!(address(&view), before);
        view.revoke_role("u", ROOT).unwrap();
        assert_eq!(address(&view), before);
    }
}
