//! The changes to users and roles. Their errors have the same order as in etcd.

use std::collections::BTreeSet;

use quorate_proto::authpb::Permission;

use crate::ranges::interval;
use crate::records::hash;
use crate::role::Role;
use crate::{Error, PasswordHash, ROOT, Reply, User, View};

/// The usage above which nothing can be added. An alarm does not reject these commands, so they
/// need their own limit.
const USAGE_MAX: u64 = 64 << 20;

/// The number of resets whose repetition is detected.
const RESETS_MAX: usize = 256;

fn require(condition: bool, error: Error) -> Reply {
    if condition { Ok(()) } else { Err(error) }
}

impl View {
    pub(crate) fn check_root(&self) -> Reply {
        let root = self.user(ROOT).ok_or(Error::RootUserNotFound)?;
        require(root.is_admin(), Error::RootRoleNotGranted)
    }

    pub(crate) fn enable(&mut self) -> Reply {
        self.check_root()?;
        self.is_enabled = true;
        Ok(())
    }

    pub(crate) fn disable(&mut self) {
        if self.is_enabled {
            self.is_enabled = false;
            self.revision += 1;
            self.disabled_revision = self.revision;
        }
    }

    pub(crate) fn add_user(&mut self, name: &str, password_hash: Option<PasswordHash>) -> Reply {
        require(!name.is_empty(), Error::UserEmpty)?;
        require(self.user(name).is_none(), Error::UserExists)?;
        self.check_usage()?;

        self.last_number = self.last_number.checked_add(1).ok_or(Error::Full)?;
        let password_revision = self.revision + 1;
        let number = self.last_number;
        self.put_user(
            name,
            User { password_hash, password_revision, roles: BTreeSet::new(), number },
        );
        Ok(())
    }

    pub(crate) fn delete_user(&mut self, name: &str) -> Reply {
        require(!self.is_enabled || name != ROOT, Error::InvalidManagement)?;
        self.users.remove(name).ok_or(Error::UserNotFound)?;
        self.merged.on_user_changed(name);
        self.revision += 1;
        Ok(())
    }

    /// Changes a password. As in etcd, a user who was added without a password never gets one.
    pub(crate) fn change_password(&mut self, name: &str, password_hash: PasswordHash) -> Reply {
        let user = self.user(name).cloned().ok_or(Error::UserNotFound)?;
        let password_hash = user.password_hash.is_some().then_some(password_hash);
        self.put_user(name, User { password_hash, password_revision: self.revision + 1, ..user });
        Ok(())
    }

    pub(crate) fn grant_role(&mut self, name: &str, role: &str) -> Reply {
        let user = self.user(name).ok_or(Error::UserNotFound)?;
        require(role == ROOT || self.roles.get(role).is_some(), Error::RoleNotFound)?;
        if user.roles.contains(role) {
            return Ok(());
        }

        self.check_usage()?;
        self.edit_user(name, |user| {
            user.roles.insert(role.to_owned());
        })
    }

    pub(crate) fn revoke_role(&mut self, name: &str, role: &str) -> Reply {
        require(!self.is_enabled || (name, role) != (ROOT, ROOT), Error::InvalidManagement)?;
        let user = self.user(name).ok_or(Error::UserNotFound)?;
        require(user.roles.contains(role), Error::RoleNotGranted)?;

        self.edit_user(name, |user| {
            user.roles.remove(role);
        })
    }

    pub(crate) fn add_role(&mut self, role: &str) -> Reply {
        require(!role.is_empty(), Error::RoleEmpty)?;
        require(self.roles.get(role).is_none(), Error::RoleExists)?;
        self.check_usage()?;

        self.put_role(role, Role::new(role, Vec::new()));
        Ok(())
    }

    pub(crate) fn delete_role(&mut self, role: &str) -> Reply {
        require(!self.is_enabled || role != ROOT, Error::InvalidManagement)?;
        self.roles.remove(role).ok_or(Error::RoleNotFound)?;
        self.merged.on_role_changed(role, &self.users);

        let holders = self.users().filter(|(_, user)| user.roles.contains(role));
        let holders: Vec<_> = holders.map(|(name, user)| (name.to_owned(), user.clone())).collect();
        for (name, mut user) in holders {
            user.roles.remove(role);
            self.users.put(&name, user);
        }

        self.revision += 1;
        Ok(())
    }

    pub(crate) fn grant_permission(&mut self, name: &str, granted: Option<Permission>) -> Reply {
        let granted = granted.ok_or(Error::PermissionNotGiven)?;
        require(interval(&granted).is_some(), Error::InvalidManagement)?;

        let role = self.roles.get(name).ok_or(Error::RoleNotFound)?;
        if !role.has_permission(&granted.key, &granted.range_end) {
            self.check_usage()?;
        }

        self.edit_role(name, |role| role.grant(granted))
    }

    pub(crate) fn revoke_permission(&mut self, name: &str, key: &[u8], range_end: &[u8]) -> Reply {
        let role = self.roles.get(name).ok_or(Error::RoleNotFound)?;
        require(role.has_permission(key, range_end), Error::PermissionNotGranted)?;

        self.edit_role(name, |role| role.revoke(key, range_end))
    }

    pub(crate) fn check_login(&self, user: &str, revision: u64) -> Reply {
        require(self.is_enabled, Error::NotEnabled)?;
        require(self.password_hash(user).is_ok(), Error::AuthFailed)?;
        require(self.is_current(user, revision), Error::OldRevision)
    }

    pub(crate) fn bootstrap(&mut self, password_hash: PasswordHash) -> Reply {
        if !self.is_untouched() {
            return Ok(());
        }

        self.add_user(ROOT, Some(password_hash))?;
        self.add_role(ROOT)?;
        self.grant_role(ROOT, ROOT)?;
        self.enable()
    }

    /// Sets root's password, even if root had none. Returns false for a repetition.
    pub(crate) fn reset_root(&mut self, password_hash: PasswordHash) -> Result<bool, Error> {
        let fingerprint = hash(password_hash.as_bytes());
        if self.resets.contains(&fingerprint) {
            return Ok(false);
        }

        let root = self.user(ROOT).cloned().ok_or(Error::RootUserNotFound)?;
        self.resets.insert(0, fingerprint);
        self.resets.truncate(RESETS_MAX);

        let password_hash = Some(password_hash);
        self.put_user(ROOT, User { password_hash, password_revision: self.revision + 1, ..root });
        Ok(true)
    }

    fn check_usage(&self) -> Reply {
        require(self.usage() < USAGE_MAX, Error::Full)
    }

    fn put_user(&mut self, name: &str, user: User) {
        self.users.put(name, user);
        self.merged.on_user_changed(name);
        self.revision += 1;
    }

    fn put_role(&mut self, name: &str, role: Role) {
        self.roles.put(name, role);
        self.merged.on_role_changed(name, &self.users);
        self.revision += 1;
    }

    /// Changes a user without a copy of all its roles.
    fn edit_user(&mut self, name: &str, change: impl FnOnce(&mut User)) -> Reply {
        let mut user = self.users.remove(name).ok_or(Error::UserNotFound)?;
        change(&mut user);
        self.put_user(name, user);
        Ok(())
    }

    /// Changes a role without a copy, which would make a series of grants quadratic.
    fn edit_role(&mut self, name: &str, change: impl FnOnce(&mut Role)) -> Reply {
        let mut role = self.roles.remove(name).ok_or(Error::RoleNotFound)?;
        change(&mut role);
        self.put_role(name, role);
        Ok(())
    }
}
