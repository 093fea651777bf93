//! The merged roles of the users who have many.
//!
//! A check searches at most [`PARTS_MAX`] sets of ranges, however many roles its user has. One set
//! for each user would copy a shared role once for each of its holders. So a user's parts are:
//!
//! - the two largest roles, which are never copied;
//! - the union of the roles that others have too, which all users with those roles share;
//! - the union of the user's other roles.
//!
//! A change only forgets the affected parts, and the next check builds them. Apply and the loading
//! of a snapshot therefore merge nothing for an idle user.
//!
//! **Invariant:** a user's parts together have exactly the keys of the user's roles. The division
//! into parts differs between members, but no decision depends on it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::User;
use crate::ranges::Grants;
use crate::records::Table;
use crate::role::Role;

/// The number of a user's parts. A user with at most this many roles needs no merge.
pub(crate) const PARTS_MAX: usize = LARGEST_ROLES + 2;

/// The number of a user's largest roles that remain separate.
const LARGEST_ROLES: usize = 2;

/// The number of intervals in all unions, which need 16 MiB. Further roles remain separate.
const INTERVALS_MAX: usize = 1 << 18;

/// The sets of keys that a user's roles allow together.
pub(crate) type Parts = Arc<[Arc<Grants>]>;

/// The parts that checks have built. They are not replicated, hashed or stored.
#[derive(Debug, Default)]
pub(crate) struct Merged(Mutex<Cache>);

#[derive(Clone, Debug, Default)]
struct Cache {
    users: BTreeMap<Arc<str>, Parts>,
    /// The unions, by the sorted names of their roles.
    unions: BTreeMap<Arc<[String]>, Arc<Grants>>,
    /// The number of intervals in `unions`.
    intervals: usize,
    /// The number of the first user who needed each role. For all others, the role is shared.
    first_holders: BTreeMap<Arc<str>, u32>,
}

/// A role that is granted to a user.
#[derive(Clone, Copy)]
struct Held<'a> {
    name: &'a str,
    grants: &'a Arc<Grants>,
}

impl Merged {
    /// Returns the parts of a user, and builds them if a change has affected them.
    pub(crate) fn parts(&self, name: &str, user: &User, roles: &Table<Role>) -> Parts {
        let mut cache = self.lock();
        if let Some(parts) = cache.users.get(name) {
            return Arc::clone(parts);
        }

        let parts = cache.merge(user, roles);
        cache.users.insert(name.into(), Arc::clone(&parts));
        parts
    }

    /// Handles a change of a user, or its deletion.
    pub(crate) fn on_user_changed(&mut self, name: &str) {
        let mut cache = self.lock();
        if cache.users.remove(name).is_some() {
            cache.drop_unions(|_, union| is_unused(union));
        }
    }

    /// Handles a change of a role's permissions, or its deletion. `users` must still have the role.
    pub(crate) fn on_role_changed(&mut self, role: &str, users: &Table<User>) {
        let mut cache = self.lock();

        // Without this shortcut, each of many grants in a row would visit all merged users.
        if cache.first_holders.remove(role).is_none() {
            return;
        }

        cache
            .users
            .retain(|name, _| users.get(name).is_some_and(|user| !user.roles.contains(role)));
        cache.drop_unions(|names, union| {
            is_unused(union) || names.binary_search_by(|name| name.as_str().cmp(role)).is_ok()
        });
    }

    fn lock(&self) -> MutexGuard<'_, Cache> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clone for Merged {
    fn clone(&self) -> Self {
        Self(Mutex::new(self.lock().clone()))
    }
}

impl Cache {
    /// Divides the roles of a user into parts.
    fn merge(&mut self, user: &User, roles: &Table<Role>) -> Parts {
        let mut held = Vec::new();
        for name in &user.roles {
            // An imported user may name a role that is added only later. It needs a holder too, or
            // its first permission would not reach the user.
            if !self.first_holders.contains_key(name.as_str()) {
                self.first_holders.insert(name.as_str().into(), user.number);
            }
            held.extend(roles.get(name).map(|role| Held { name, grants: role.grants() }));
        }

        held.sort_by_key(|role| Reverse(role.grants.len()));
        let mut smaller = held.split_off(LARGEST_ROLES.min(held.len()));
        smaller.sort_by_key(|role| role.name);
        let is_own = |role: &Held<'_>| self.first_holders.get(role.name) == Some(&user.number);
        let (own, shared): (Vec<_>, Vec<_>) = smaller.into_iter().partition(is_own);

        let mut parts = Vec::from_iter(held.iter().map(Held::part));
        for group in [shared, own] {
            match self.union(&group) {
                Some(union) => parts.push(union),
                None => parts.extend(group.iter().map(Held::part)),
            }
        }
        parts.into()
    }

    /// Returns the union of a group of roles, unless it is needless or exceeds the limit.
    fn union(&mut self, group: &[Held<'_>]) -> Option<Arc<Grants>> {
        if group.len() <= 1 {
            return None;
        }

        let names: Arc<[String]> = group.iter().map(|role| role.name.to_owned()).collect();
        if let Some(union) = self.unions.get(&names) {
            return Some(Arc::clone(union));
        }

        let intervals: usize = group.iter().map(|role| role.grants.len()).sum();
        if INTERVALS_MAX < self.intervals + intervals {
            return None;
        }

        let union = Arc::new(Grants::union(group.iter().map(|role| role.grants.as_ref())));
        self.intervals += union.len();
        self.unions.insert(names, Arc::clone(&union));
        Some(union)
    }

    fn drop_unions(&mut self, is_dropped: impl Fn(&[String], &Arc<Grants>) -> bool) {
        self.unions.retain(|names, union| !is_dropped(names, union));
        self.intervals = self.unions.values().map(|union| union.len()).sum();
    }
}

impl Held<'_> {
    fn part(&self) -> Arc<Grants> {
        Arc::clone(self.grants)
    }
}

/// Returns whether no user has a union. If a running check still has it, a later change drops it.
fn is_unused(union: &Arc<Grants>) -> bool {
    Arc::strong_count(union) == 1
}

#[cfg(test)]
mod tests {
    use quorate_proto::authpb::{self, Permission};

    use super::*;
    use crate::{Records, View};

    fn permission(key: String) -> Permission {
        Permission { key: key.into(), ..Permission::default() }
    }

    /// Returns a state in which all users have the `shared` roles with these numbers of keys, and
    /// each user has three roles with one key.
    fn view(users: usize, shared: &[usize]) -> View {
        let role = |name: String, keys: usize| authpb::Role {
            key_permission: (0..keys).map(|key| permission(format!("{name}/{key}"))).collect(),
            name: name.into(),
        };

        let mut records = Records::default();
        let shared_names = Vec::from_iter((0..shared.len()).map(|number| format!("s{number}")));
        for (name, keys) in shared_names.iter().zip(shared) {
            records.roles.push(role(name.clone(), *keys));
        }
        for user in 0..users {
            let own_names = ["a", "b", "c"].map(|letter| format!("{letter}{user}"));
            records.roles.extend(own_names.iter().map(|name| role(name.clone(), 1)));

            let roles = [&shared_names[..], &own_names].concat();
            records.users.push(authpb::User {
                name: format!("u{user}").into(),
                roles,
                ..<_>::default()
            });
        }
        View::import(records).unwrap()
    }

    fn parts(view: &View, name: &str) -> Parts {
        view.merged.parts(name, view.user(name).unwrap(), &view.roles)
    }

    #[test]
    fn users_have_few_parts_and_do_not_each_copy_their_shared_roles() {
        for shared in [&[1_000, 1_000][..], &[1_000; 5], &[20; 50]] {
            let view = view(300, shared);
            assert_eq!(view.merged.lock().intervals, 0, "loading merges nothing");

            for (name, _) in view.users() {
                assert!(parts(&view, name).len() <= PARTS_MAX, "{shared:?}");
            }
            let intervals_max = 2 * shared.iter().sum::<usize>() + 3 * 300;
            assert!(view.merged.lock().intervals <= intervals_max, "{shared:?}");
        }
    }

    #[test]
    fn a_change_forgets_only_the_parts_that_it_affects() {
        let mut view = view(3, &[20; 10]);
        let before = ["u0", "u1", "u2"].map(|name| parts(&view, name));

        view.grant_permission("a1", Some(permission("new".into()))).unwrap();
        let after = ["u0", "u1", "u2"].map(|name| parts(&view, name));
        assert!(Arc::ptr_eq(&before[0], &after[0]) && Arc::ptr_eq(&before[2], &after[2]));
        assert!(!Arc::ptr_eq(&before[1], &after[1]));
        assert!(Arc::ptr_eq(&before[1][LARGEST_ROLES], &after[1][LARGEST_ROLES]), "it is shared");

        drop((before, after));
        for name in ["u0", "u1", "u2"] {
            view.delete_user(name).unwrap();
        }
        assert_eq!(view.merged.lock().intervals, 0);
    }

    #[test]
    fn roles_remain_separate_if_their_union_exceeds_the_limit() {
        let view = view(1, &[20; 10]);
        view.merged.lock().intervals = INTERVALS_MAX - 100;

        assert_eq!(parts(&view, "u0").len(), 13);
        assert!(view.merged.lock().unions.is_empty());
    }
}
