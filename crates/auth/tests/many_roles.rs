//! Compares the decisions for users with many roles with the plain rule: a key is allowed if any
//! permission of any of the user's roles contains it.

#![cfg(test)]

use bytes::Bytes;
use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};
use quorate_auth::{Access, Auth, Command, Identity, ROOT, Records, View};
use quorate_proto::authpb::permission::Type;
use quorate_proto::authpb::{self, Permission};

const CHANGES: usize = 5_000;
const USERS: u8 = 4;
const ROLES: u8 = 16;

/// The number of keys. Each has one byte, and each range covers all keys between two of them.
const KEYS: u8 = 60;

struct Random(TestRng);

impl Random {
    fn below(&mut self, limit: u8) -> u8 {
        self.0.next_u32().to_le_bytes()[1] % limit
    }

    /// Returns the first byte of a short range, and that of its end.
    fn range(&mut self) -> [u8; 2] {
        let first = 1 + self.below(KEYS);
        [first, first + 1 + self.below(3)]
    }

    /// Returns a command, which may well fail.
    fn command(&mut self, view: &View) -> Command {
        let user = format!("u{}", self.below(USERS));
        let role = format!("r{}", self.below(ROLES));

        match self.below(100) {
            0 => Command::UserDelete { user },
            1..=3 => Command::RoleDelete { role },
            4..=10 => Command::UserAdd { user, password_hash: None },
            11..=20 => Command::RoleAdd { role },
            21..=55 => Command::UserGrantRole { user, role },
            56..=60 => Command::UserRevokeRole { user, role },
            61..=70 => {
                let known = view.permissions(&role).unwrap_or_default().pop().unwrap_or_default();
                Command::RoleRevokePermission { role, key: known.key, range_end: known.range_end }
            }
            _ => {
                let [key, range_end] = self.range().map(|byte| Bytes::from(vec![byte]));
                let permission = Permission { perm_type: self.below(3).into(), key, range_end };
                Command::RoleGrantPermission { role, permission: Some(permission) }
            }
        }
    }
}

/// Returns an imported state whose users name all roles, although none exists yet.
fn first_view() -> View {
    let user = |name: String, roles| authpb::User { name: name.into(), roles, ..<_>::default() };
    let roles = Vec::from_iter((0..ROLES).map(|number| format!("r{number}")));

    let mut users = vec![user(ROOT.into(), vec![ROOT.into()])];
    users.extend((0..USERS).map(|number| user(format!("u{number}"), roles.clone())));
    View::import(Records { is_enabled: true, users, ..Records::default() }).unwrap()
}

/// Returns the permissions of a user that allow the access `kind`.
fn permissions(view: &View, user: &str, kind: Type) -> Vec<Permission> {
    let roles = view.user(user).into_iter().flat_map(|user| &user.roles);
    let all = roles.flat_map(|role| view.permissions(role).unwrap_or_default());
    all.filter(|known| [kind, Type::Readwrite].contains(&known.perm_type())).collect()
}

/// Compares some decisions for one user, and returns them.
fn compare(view: &View, random: &mut Random) -> Vec<bool> {
    let user = format!("u{}", random.below(USERS));
    let identity = Identity { user: user.as_str().into(), revision: u64::MAX };

    let mut decisions = Vec::new();
    for kind in [Type::Read, Type::Write] {
        let permissions = permissions(view, &user, kind);
        let has_key =
            |key| permissions.iter().any(|known| (known.key[0]..known.range_end[0]).contains(&key));

        for _ in 0..10 {
            let [first, end] = random.range();
            let access = if kind == Type::Read {
                Access::Read(&[first], &[end])
            } else {
                Access::Write(&[first], &[end])
            };

            let is_allowed = view.check(Some(&identity), access, |_, _| None).is_ok();
            assert_eq!(is_allowed, (first..end).all(has_key), "{access:?} with {permissions:?}");
            decisions.push(is_allowed);
        }
    }
    decisions
}

#[test]
fn merged_roles_allow_exactly_what_one_of_them_allows() {
    let mut random = Random(TestRng::deterministic_rng(RngAlgorithm::XorShift));
    let mut auth = Auth::new();
    auth.replace(first_view());

    let mut decisions = Vec::new();
    for _ in 0..CHANGES {
        // While a reader holds a view, a change edits a copy. Both must remain right.
        let old_view = (random.below(4) == 0).then(|| auth.view());
        let command = random.command(&auth.view());
        auth.apply(command).ok();

        let view = auth.view();
        for view in old_view.iter().chain([&view, &view]) {
            decisions.extend(compare(view, &mut random));
        }

        let loaded = View::decode(&view.encode()).unwrap();
        assert_eq!((loaded.state_hash(), loaded.usage()), (view.state_hash(), view.usage()));
    }

    let allowed = decisions.iter().filter(|is_allowed| **is_allowed).count();
    let count = decisions.len();
    assert!((count / 5..count * 4 / 5).contains(&allowed), "{allowed} of {count} were allowed");
}
