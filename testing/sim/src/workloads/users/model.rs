//! A model of the users, the roles and the access check. It shares no logic with `quorate-auth`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_auth::{Command, Error, ROOT};
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_state::Principal;

/// The users and roles.
#[derive(Debug, Default)]
pub(crate) struct Model {
    pub(crate) is_enabled: bool,
    /// The number of changes. The revision is one higher.
    changes: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Vec<Permission>>,
}

#[derive(Debug)]
struct User {
    /// The revision of the user's creation, which no other user shares.
    created: u64,
    /// The lowest revision of a valid identity.
    valid_from: u64,
    roles: BTreeSet<String>,
}

/// A kind of access to keys.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Mode {
    Read,
    Write,
}

/// The rights that a request needs.
#[derive(Debug)]
pub(crate) enum Need {
    /// The role `root`.
    Admin,
    /// A valid identity, and a permission for each key of these ranges.
    Ranges(Vec<(Mode, Bytes, Bytes)>),
}

impl Model {
    pub(crate) fn revision(&self) -> u64 {
        self.changes + 1
    }

    /// Returns the unique numbers of all users, in the order of their names.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.users.values().map(|user| user.created)
    }

    /// Returns the unique number of a caller with a valid identity.
    pub(crate) fn number_of(&self, principal: &Principal) -> Option<u64> {
        let Principal::User(identity) = principal else { return None };
        let user = self.users.get(&*identity.user)?;
        (user.valid_from <= identity.revision).then_some(user.created)
    }

    /// Decides whether a caller has the rights.
    pub(crate) fn check(&self, principal: &Principal, need: &Need) -> Result<(), Error> {
        let identity = match principal {
            Principal::Anonymous => return require(!self.is_enabled, Error::UserEmpty),
            Principal::User(identity) if self.is_enabled => identity,
            Principal::User(_) | Principal::System => return Ok(()),
        };

        let user = self.users.get(&*identity.user).ok_or(match need {
            Need::Admin => Error::UserNotFound,
            Need::Ranges(_) => Error::PermissionDenied,
        })?;
        require(user.valid_from <= identity.revision, Error::OldRevision)?;

        let has_ranges = matches!(need, Need::Ranges(ranges)
            if ranges.iter().all(|(mode, key, end)| self.covers(user, *mode, key, end)));
        require(has_ranges || user.roles.contains(ROOT), Error::PermissionDenied)
    }

    /// Returns whether the user's permissions cover a range. The lowest key without a permission
    /// would be the first key of the range, or the end of a permission.
    fn covers(&self, user: &User, mode: Mode, key: &[u8], end: &[u8]) -> bool {
        let key = key.max(b"\0");
        let permissions = user.roles.iter().filter_map(|role| self.roles.get(role)).flatten();
        let permissions = permissions.filter(|permission| match mode {
            Mode::Read => permission.perm_type() != Type::Write,
            Mode::Write => permission.perm_type() != Type::Read,
        });
        let is_permitted = |key: &[u8]| {
            permissions.clone().any(|permission| is_in(key, &permission.key, &permission.range_end))
        };

        let mut ends = permissions.clone().filter_map(|it| match &it.range_end[..] {
            b"" => Some([&it.key[..], b"\0"].concat()),
            b"\0" => None,
            end => Some(end.to_vec()),
        });
        is_permitted(key) && ends.all(|next| !is_in(&next, key, end) || is_permitted(&next))
    }

    /// Applies a change for which the caller has the rights.
    pub(crate) fn apply(&mut self, command: &Command) -> Result<(), Error> {
        self.changes += u64::from(self.change(command, self.revision() + 1)?);
        Ok(())
    }

    /// Returns whether the change created the revision `next`.
    fn change(&mut self, command: &Command, next: u64) -> Result<bool, Error> {
        let keeps_root =
            |is_root: bool| require(!(is_root && self.is_enabled), Error::InvalidManagement);

        match command {
            Command::Enable => {
                let root = self.users.get(ROOT).ok_or(Error::RootUserNotFound)?;
                require(root.roles.contains(ROOT), Error::RootRoleNotGranted)?;
                self.is_enabled = true;
                return Ok(false);
            }
            Command::Disable if !self.is_enabled => return Ok(false),
            Command::Disable => {
                self.is_enabled = false;
                self.users.values_mut().for_each(|user| user.valid_from = next);
            }
            Command::UserAdd { user, .. } => {
                require(!self.users.contains_key(user), Error::UserExists)?;
                let added = User { created: next, valid_from: next, roles: BTreeSet::new() };
                self.users.insert(user.clone(), added);
            }
            Command::UserDelete { user } => {
                keeps_root(user == ROOT)?;
                self.users.remove(user).ok_or(Error::UserNotFound)?;
            }
            Command::UserChangePassword { user, .. } => self.user(user)?.valid_from = next,
            Command::UserGrantRole { user, role } => {
                let exists = role == ROOT || self.roles.contains_key(role);
                let user = self.user(user)?;
                require(exists, Error::RoleNotFound)?;
                return Ok(user.roles.insert(role.clone()));
            }
            Command::UserRevokeRole { user, role } => {
                keeps_root(user == ROOT && role == ROOT)?;
                require(self.user(user)?.roles.remove(role), Error::RoleNotGranted)?;
            }
            Command::RoleAdd { role } => {
                require(!self.roles.contains_key(role), Error::RoleExists)?;
                self.roles.insert(role.clone(), Vec::new());
            }
            Command::RoleDelete { role } => {
                keeps_root(role == ROOT)?;
                self.roles.remove(role).ok_or(Error::RoleNotFound)?;
                self.users.values_mut().for_each(|user| user.roles.retain(|held| held != role));
            }
            Command::RoleGrantPermission { role, permission } => {
                let permission = permission.clone().ok_or(Error::PermissionNotGiven)?;
                let Permission { key, range_end, .. } = &permission;
                let is_valid = key < range_end || matches!(&range_end[..], b"" | b"\0");
                require(is_valid, Error::InvalidManagement)?;
                self.revoke(role, key, range_end)?;
                self.roles.entry(role.clone()).or_default().push(permission);
            }
            Command::RoleRevokePermission { role, key, range_end } => {
                require(self.revoke(role, key, range_end)?, Error::PermissionNotGranted)?;
            }
            Command::Authenticate { .. }
            | Command::Logout { .. }
            | Command::Bootstrap { .. }
            | Command::ResetRoot { .. } => unreachable!("no client sends {command:?}"),
        }

        Ok(true)
    }

    fn user(&mut self, name: &str) -> Result<&mut User, Error> {
        self.users.get_mut(name).ok_or(Error::UserNotFound)
    }

    /// Removes the permission for exactly this range, and returns whether it existed.
    fn revoke(&mut self, role: &str, key: &[u8], end: &[u8]) -> Result<bool, Error> {
        let permissions = self.roles.get_mut(role).ok_or(Error::RoleNotFound)?;
        Ok(permissions.extract_if(.., |it| it.key == key && it.range_end == end).count() > 0)
    }
}

fn require(condition: bool, error: Error) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(error) }
}

/// Returns whether `key` is in a range of etcd's form.
fn is_in(key: &[u8], first: &[u8], end: &[u8]) -> bool {
    key == first || first < key && (key < end || end == [0])
}
