//! The replicated state, and its queries.

use bytes::Bytes;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;

use crate::merged::Merged;
use crate::records::{Table, hash};
use crate::role::Role;
use crate::{Error, PasswordHash, ROOT, User};

/// The users and roles at one position of the log.
///
/// More methods are in `access.rs`, `apply.rs` and `snapshot.rs`.
#[derive(Clone, Debug)]
pub struct View {
    pub(crate) is_enabled: bool,
    pub(crate) revision: u64,
    /// The revision at which access control was last disabled, or 0.
    pub(crate) disabled_revision: u64,
    /// The highest [`User::number`] ever assigned.
    pub(crate) last_number: u32,
    /// The fingerprints of the latest resets of root's password.
    pub(crate) resets: Vec<u64>,
    pub(crate) users: Table<User>,
    pub(crate) roles: Table<Role>,
    pub(crate) merged: Merged,
}

impl Default for View {
    fn default() -> Self {
        Self {
            is_enabled: false,
            revision: 1,
            disabled_revision: 0,
            last_number: 0,
            resets: Vec::new(),
            users: Table::new(),
            roles: Table::new(),
            merged: Merged::default(),
        }
    }
}

impl View {
    /// Returns whether access control is enabled.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns etcd's `authRevision`. It begins at 1, and enabling does not raise it.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns whether no command has changed the state.
    #[must_use]
    pub fn is_untouched(&self) -> bool {
        self.revision == 1 && self.usage() == 0
    }

    /// Returns the user with this name.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// Returns all users, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = (&str, &User)> {
        self.users.iter()
    }

    /// Returns the sorted names of all roles.
    pub fn roles(&self) -> impl Iterator<Item = &str> {
        self.roles.iter().map(|(name, _)| name)
    }

    /// Returns the permissions of a role, as `RoleGet` lists them.
    ///
    /// # Errors
    /// Fails if the role does not exist.
    pub fn permissions(&self, role: &str) -> Result<Vec<Permission>, Error> {
        let found = self.roles.get(role).ok_or(Error::RoleNotFound)?;
        if role == ROOT {
            let key = Bytes::new();
            let range_end = Bytes::from_static(&[0]);
            return Ok(vec![Permission { perm_type: Type::Readwrite.into(), key, range_end }]);
        }

        Ok(found.permissions().to_vec())
    }

    /// Returns the hash against which a login is verified.
    ///
    /// # Errors
    /// Fails if access control is disabled, or the user is unknown or has no password.
    pub fn password_hash(&self, user: &str) -> Result<&PasswordHash, Error> {
        if !self.is_enabled {
            return Err(Error::NotEnabled);
        }

        let user = self.user(user).ok_or(Error::AuthFailed)?;
        user.password_hash.as_ref().ok_or(Error::NoPasswordUser)
    }

    /// Returns whether the user exists, and credentials verified at `revision` still hold.
    #[must_use]
    pub fn is_current(&self, user: &str, revision: u64) -> bool {
        self.user(user).is_some_and(|user| self.revision_min(user) <= revision)
    }

    /// Returns the revision of the last `auth disable`, or 0 if users were never disabled.
    #[must_use]
    pub fn disabled_revision(&self) -> u64 {
        self.disabled_revision
    }

    /// Returns the lowest revision of a valid identity.
    pub(crate) fn revision_min(&self, user: &User) -> u64 {
        user.password_revision.max(self.disabled_revision)
    }

    /// Returns the estimated memory in bytes. It is equal on all members.
    #[must_use]
    pub fn usage(&self) -> u64 {
        self.users.bytes + self.roles.bytes
    }

    /// Returns a hash of the state. It is 0 for an untouched state, so older digests stay valid.
    #[must_use]
    pub fn state_hash(&self) -> u64 {
        if self.is_untouched() {
            return 0;
        }

        let Self {
            is_enabled,
            revision,
            disabled_revision,
            last_number,
            resets,
            users,
            roles,
            merged: _,
        } = self;
        let is_enabled = u64::from(*is_enabled);
        let last_number = u64::from(*last_number);
        let words =
            [is_enabled, *revision, *disabled_revision, last_number, users.hash, roles.hash];
        hash(&words.iter().chain(resets).flat_map(|word| word.to_le_bytes()).collect::<Vec<_>>())
    }
}
