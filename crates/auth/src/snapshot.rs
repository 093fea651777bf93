//! The encoding of the state in snapshots and backups (`docs/internals/snapshots.md`).

use std::collections::BTreeSet;
use std::fmt;

use prost::Message;
use quorate_proto::authpb;

use crate::role::Role;
use crate::{PasswordHash, User, View};

/// The highest revision in a snapshot. No log is long enough to overflow it afterwards.
const REVISION_MAX: u64 = u64::MAX / 2;

/// An error from loading users and roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the users and roles are invalid: {0}")]
pub struct RestoreError(&'static str);

/// The part of the state that etcd stores too.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct Records {
    /// True if access control is enabled.
    #[prost(bool, tag = "1")]
    pub is_enabled: bool,
    /// The value of `authRevision`.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// The users, sorted by name.
    #[prost(message, repeated, tag = "3")]
    pub users: Vec<authpb::User>,
    /// The roles, sorted by name.
    #[prost(message, repeated, tag = "4")]
    pub roles: Vec<authpb::Role>,
}

impl fmt::Debug for Records {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Records").field("revision", &self.revision).finish_non_exhaustive()
    }
}

/// The whole state. `numbers` and `password_revisions` have one element for each user.
#[derive(Message)]
struct Stored {
    #[prost(message, required, tag = "1")]
    records: Records,
    #[prost(uint32, repeated, tag = "2")]
    numbers: Vec<u32>,
    #[prost(uint64, repeated, tag = "3")]
    password_revisions: Vec<u64>,
    #[prost(uint32, tag = "4")]
    last_number: u32,
    #[prost(uint64, tag = "5")]
    disabled_revision: u64,
    #[prost(fixed64, repeated, tag = "6")]
    resets: Vec<u64>,
}

impl View {
    /// Returns the state in etcd's form.
    #[must_use]
    pub fn export(&self) -> Records {
        Records {
            is_enabled: self.is_enabled,
            revision: self.revision,
            users: self.users().map(|(name, user)| user.to_etcd(name)).collect(),
            roles: self.roles.iter().map(|(name, role)| role.to_etcd(name)).collect(),
        }
    }

    /// Builds a state from etcd's records. Identities of earlier revisions are obsolete.
    ///
    /// # Errors
    /// Fails if the records violate an invariant.
    pub fn import(mut records: Records) -> Result<Self, RestoreError> {
        records.revision = records.revision.max(1);
        let count = records.users.len();
        let last_number = count.try_into().map_err(|_| RestoreError("there are too many users"))?;

        Self::load(Stored {
            numbers: (1..=last_number).collect(),
            password_revisions: vec![records.revision; count],
            records,
            last_number,
            ..Stored::default()
        })
    }

    /// Encodes the state for a snapshot.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let stored = Stored {
            records: self.export(),
            numbers: self.users().map(|(_, user)| user.number).collect(),
            password_revisions: self.users().map(|(_, user)| user.password_revision).collect(),
            last_number: self.last_number,
            disabled_revision: self.disabled_revision,
            resets: self.resets.clone(),
        };
        stored.encode_to_vec()
    }

    /// Decodes the output of [`Self::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are malformed, or violate an invariant.
    pub fn decode(bytes: &[u8]) -> Result<Self, RestoreError> {
        // Protobuf skips unknown fields, which would hide that a frame was read in the wrong form.
        let stored =
            Stored::decode(bytes).ok().filter(|stored| stored.encoded_len() == bytes.len());
        Self::load(stored.ok_or(RestoreError("the encoding is malformed"))?)
    }

    fn load(stored: Stored) -> Result<Self, RestoreError> {
        let Stored { records, numbers, password_revisions, last_number, disabled_revision, .. } =
            stored;
        let Records { is_enabled, revision, users, roles } = records;

        let require =
            |condition: bool, problem| condition.then_some(()).ok_or(RestoreError(problem));
        let oldest = password_revisions.iter().copied().fold(disabled_revision.max(1), u64::max);
        require((oldest..=REVISION_MAX).contains(&revision), "a revision is out of range")?;
        let valid: BTreeSet<_> = numbers.iter().filter(|number| **number <= last_number).collect();
        let counts = [valid.len(), numbers.len(), password_revisions.len()];
        require(counts == [users.len(); 3], "a user has no valid number or revision")?;

        let resets = stored.resets;
        let mut view = Self {
            is_enabled,
            revision,
            disabled_revision,
            last_number,
            resets,
            ..Self::default()
        };

        for role in roles {
            let name = name(&role.name)?;
            let previous = view.roles.put(name, Role::new(name, role.key_permission));
            require(previous.is_none(), "two roles have the same name")?;
        }

        let details = numbers.into_iter().zip(password_revisions);
        for (user, (number, password_revision)) in users.iter().zip(details) {
            let has_password = user.options.is_none_or(|options| !options.no_password);
            let password_hash = has_password.then(|| PasswordHash::from_bcrypt(&user.password));
            let roles = user.roles.iter().cloned().collect();
            let loaded = User { password_hash, password_revision, roles, number };
            let previous = view.users.put(name(&user.name)?, loaded);
            require(previous.is_none(), "two users have the same name")?;
        }

        require(!is_enabled || view.check_root().is_ok(), "the user root or its role is missing")?;
        Ok(view)
    }
}

fn name(bytes: &[u8]) -> Result<&str, RestoreError> {
    let name = str::from_utf8(bytes).ok().filter(|name| !name.is_empty());
    name.ok_or(RestoreError("a name is empty or not UTF-8"))
}
