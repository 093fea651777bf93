//! Compares `View::check` with a model that has no intervals: it lists every touched key.
//!
//! The bounds of all ranges have at most two bytes, and the model knows the keys of up to three.
//! So if a range has a key without a permission, the model knows such a key.

#![cfg(test)]

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};
use quorate_auth::{Access, Auth, Command, Error, Identity, PasswordHash};
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

const REQUESTS: usize = 1_000_000;
const ALPHABET: [u8; 3] = [0, b'a', 0xff];
/// The number of keys with at most two bytes.
const BOUNDS: usize = 3 + 9;
const ROLES: [&str; 3] = ["r1", "r2", "r3"];
const USER: &str = "ann";

/// Two sets of keys, with one bit for each key.
#[derive(Clone, Copy, Debug, Default)]
struct Sets {
    read: u64,
    written: u64,
}

struct Model {
    random: TestRng,
    keys: Vec<Bytes>,
    granted_roles: BTreeSet<&'static str>,
    permissions: BTreeMap<(&'static str, Bytes, Bytes), Sets>,
    /// The keys of the leases 1 and 2.
    leases: [BTreeSet<Bytes>; 2],
    /// The keys that the current request can touch.
    touched: Sets,
}

impl Model {
    fn new() -> Self {
        let mut keys = vec![Bytes::new()];
        for parent in 0..=BOUNDS {
            keys.extend(ALPHABET.map(|byte| Bytes::from([&keys[parent][..], &[byte]].concat())));
        }
        Self {
            random: TestRng::deterministic_rng(RngAlgorithm::XorShift),
            keys: keys.split_off(1),
            granted_roles: BTreeSet::new(),
            permissions: BTreeMap::new(),
            leases: Default::default(),
            touched: Sets::default(),
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random.next_u32() as usize % limit
    }

    fn key(&mut self) -> Bytes {
        let index = self.below(BOUNDS);
        self.keys[index].clone()
    }

    fn set(&self, contains: impl Fn(&Bytes) -> bool) -> u64 {
        self.keys.iter().fold(0, |set, key| set << 1 | u64::from(contains(key)))
    }

    /// Returns a key, a range end, and the keys between them. An empty range would touch nothing.
    fn range(&mut self) -> (Bytes, Bytes, u64) {
        let start = self.key();
        let end = self.key();
        let (end, set) = if end[..] == [0] {
            (end, self.set(|key| start <= key))
        } else if start < end {
            (end.clone(), self.set(|key| start <= key && end > key))
        } else {
            (Bytes::new(), self.set(|key| start == key))
        };
        (start, end, set)
    }

    /// Returns a lease id, which may be 0 or unknown, and its keys.
    fn lease(&mut self) -> (i64, u64) {
        let id = [0, 0, 1, 2, 3][self.below(5)];
        (id, self.lease_keys(id).map_or(0, |keys| self.set(|key| keys.contains(key))))
    }

    fn lease_keys(&self, id: i64) -> Option<&BTreeSet<Bytes>> {
        self.leases.get(usize::try_from(id - 1).ok()?)
    }

    fn read(&mut self) -> (Bytes, Bytes) {
        let (key, range_end, set) = self.range();
        self.touched.read |= set;
        (key, range_end)
    }

    /// Records a write, and returns a random `prev_kv`.
    fn write(&mut self, set: u64) -> bool {
        let prev_kv = self.below(3) == 0;
        self.touched.written |= set;
        self.touched.read |= if prev_kv { set } else { 0 };
        prev_kv
    }

    fn request(&mut self, depth: usize) -> Request {
        match self.below(3 + depth) {
            0 => {
                let (key, range_end) = self.read();
                let count_only = self.below(2) == 0;
                Request::RequestRange(RangeRequest {
                    key,
                    range_end,
                    count_only,
                    ..Default::default()
                })
            }
            1 => {
                let key = self.key();
                let (lease, attached) = self.lease();
                self.touched.written |= attached;
                let prev_kv = self.write(self.set(|other| key == other));
                Request::RequestPut(PutRequest { key, lease, prev_kv, ..Default::default() })
            }
            2 => {
                let (key, range_end, set) = self.range();
                Request::RequestDeleteRange(DeleteRangeRequest {
                    key,
                    range_end,
                    prev_kv: self.write(set),
                })
            }
            _ => {
                let ranges = (0..self.below(3)).map(|_| self.read());
                let compare = ranges
                    .map(|(key, range_end)| Compare { key, range_end, ..Default::default() })
                    .collect();
                let mut branch = || {
                    (0..self.below(3))
                        .map(|_| RequestOp { request: Some(self.request(depth - 1)) })
                        .collect()
                };
                Request::RequestTxn(TxnRequest { compare, success: branch(), failure: branch() })
            }
        }
    }

    /// Changes the leases and a role, and returns the commands for the latter.
    fn change(&mut self) -> Vec<Command> {
        self.leases = [1, 4].map(|count| (0..count).map(|_| self.key()).collect());
        let name = ROLES[self.below(ROLES.len())];
        let role = name.to_owned();
        let user = USER.to_owned();
        if self.granted_roles.insert(name) {
            return vec![Command::UserGrantRole { user, role }];
        }
        let (key, range_end, set) = self.range();
        let entry = (name, key.clone(), range_end.clone());
        match self.below(10) {
            0 => {
                self.granted_roles.remove(name);
                vec![Command::UserRevokeRole { user, role }]
            }
            1 => {
                self.granted_roles.remove(name);
                self.permissions.retain(|(other, ..), _| *other != name);
                vec![Command::RoleDelete { role: role.clone() }, Command::RoleAdd { role }]
            }
            _ if self.permissions.remove(&entry).is_some() => {
                vec![Command::RoleRevokePermission { role, key, range_end }]
            }
            _ => {
                let (perm_type, read, written) =
                    [(0, set, 0), (1, 0, set), (2, set, set)][self.below(3)];
                self.permissions.insert(entry, Sets { read, written });
                vec![Command::RoleGrantPermission {
                    role,
                    permission: Some(Permission { perm_type, key, range_end }),
                }]
            }
        }
    }

    fn allows(&self, mut missing: Sets) -> bool {
        for ((role, ..), allowed) in &self.permissions {
            if self.granted_roles.contains(role) {
                missing.read &= !allowed.read;
                missing.written &= !allowed.written;
            }
        }
        missing.read | missing.written == 0
    }
}

#[test]
fn a_request_is_allowed_exactly_if_every_touched_key_is() {
    let mut auth = Auth::new();
    let mut model = Model::new();
    auth.apply(Command::Bootstrap { password_hash: PasswordHash::from_bcrypt(b"") }).unwrap();
    auth.apply(Command::UserAdd { user: USER.into(), password_hash: None }).unwrap();
    for role in ROLES {
        auth.apply(Command::RoleAdd { role: role.into() }).unwrap();
    }
    let identity = Identity { user: USER.into(), revision: auth.view().revision() };
    let mut allowed = 0;
    for number in 0..REQUESTS {
        if number % 25 == 0 {
            model.change().into_iter().for_each(|command| auth.apply(command).unwrap());
        }
        let request = model.request(3);
        let (lease, attached) = model.lease();
        let touched = std::mem::take(&mut model.touched);
        let (access, touched) = match (model.below(20), &request) {
            (0, _) => (Access::WriteLease(lease), Sets { read: 0, written: attached }),
            (1, _) => (Access::ReadLeases(&[3, lease]), Sets { read: attached, written: 0 }),
            (_, Request::RequestRange(range)) => {
                (Access::Read(&range.key, &range.range_end), touched)
            }
            (_, Request::RequestPut(put)) => (Access::Put(put), touched),
            (_, Request::RequestDeleteRange(range)) => (Access::DeleteRange(range), touched),
            (_, Request::RequestTxn(txn)) => (Access::Txn(txn), touched),
            (_, Request::RequestIncrement(_) | Request::RequestExpiringPut(_)) => {
                unreachable!("the simulator's model covers what etcd lacks")
            }
        };
        let decision = auth.view().check(Some(&identity), access, |id, from| {
            model.lease_keys(id)?.iter().find(|key| from <= &key[..]).cloned()
        });
        let expected = model.allows(touched).then_some(()).ok_or(Error::PermissionDenied);
        assert_eq!(
            decision, expected,
            "{access:?} with {:?} of {:?}",
            model.granted_roles, model.permissions
        );
        allowed += usize::from(decision.is_ok());
    }
    assert!((REQUESTS / 4..REQUESTS * 3 / 4).contains(&allowed), "{allowed} were allowed");
}
