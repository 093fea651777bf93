//! Clients that manage users, roles and alarms, and that act as one of those users.
//!
//! Requests often lack a permission. The [`Model`] predicts each denial.

mod model;

use bytes::Bytes;
use quorate_auth::{Command, Error, Identity, PasswordHash, ROOT, TOPIC_PREFIX};
use quorate_proto::authpb::Permission;
use quorate_proto::entry::{ActivateAlarm, ClearAlarm, DeactivateAlarm, RaiseAlarm, TrimSessions};
use quorate_replica::Release;
use quorate_replica::sessions::{ClientId, RequestHeader};
use quorate_state::{Entry, Operation, Principal, Request};

use super::requests;
use crate::operations::{on_keys, on_leases};
use crate::runner::Mark;
use crate::schedule::Random;
use crate::workload::Turn;

pub(super) use model::{Mode, Model, Need};

/// The names of the users and roles. They are few, so that they are often reused.
const USERS: [&str; 4] = [ROOT, "u1", "u2", "u3"];
const ROLES: [&str; 4] = [ROOT, "r1", "r2", "r3"];

/// The number of requests that the clients remember, to retry them.
const SENT_MAX: usize = 32;

/// The number of consecutive operations that share a session.
const SESSION_OPERATIONS: u64 = 64;

/// The clients' knowledge about the users.
#[derive(Clone, Debug)]
pub(super) struct Generator {
    /// The highest revision of the users that a client has read.
    revision: u64,
    /// Recent requests with a session.
    sent: Vec<Entry>,
    /// If false, trims keep some sessions instead. The model cannot predict which.
    has_retries: bool,
}

impl Generator {
    pub(super) fn new(random: &mut Random) -> Self {
        Self { revision: 1, sent: Vec::new(), has_retries: random.below(4) > 0 }
    }

    pub(super) fn on_revision(&mut self, revision: u64) {
        self.revision = self.revision.max(revision);
    }

    /// Returns an entry for the users or the alarms, or a retry, in a fifth of the turns.
    pub(super) fn maybe_next(&mut self, turn: &mut Turn<'_>) -> Option<Entry> {
        let random = &mut *turn.random;
        let operation = match random.below(100) {
            0..11 => change(random, turn.settings.keys.into()).into_operation(),
            11..14 => alarm(random),
            14 if random.below(3) == 0 => {
                let bytes_max = if self.has_retries { 0 } else { random.magnitude(1, 100_000) };
                Operation::TrimSessions(TrimSessions { bytes_max })
            }
            15..20 if self.has_retries => return self.retry(turn.release, random),
            _ => return None,
        };

        let principal =
            if random.below(8) == 0 { self.principal(random) } else { self.login(ROOT, random) };
        Some(self.entry(principal, operation, turn))
    }

    /// Returns a random caller.
    pub(super) fn principal(&self, random: &mut Random) -> Principal {
        match random.below(20) {
            0 => Principal::Anonymous,
            1 => Principal::System,
            _ => self.login(USERS[random.index(USERS.len())], random),
        }
    }

    /// Returns the entry for an operation. A third of the entries have a session.
    pub(super) fn entry(
        &mut self,
        principal: Principal,
        operation: Operation,
        turn: &mut Turn<'_>,
    ) -> Entry {
        let principal = if is_of_member(&operation) { Principal::System } else { principal };
        if principal == Principal::System || turn.random.below(3) > 0 {
            return Entry { principal, ..operation.into() };
        }

        let header = if turn.random.below(3) == 0 {
            RequestHeader::of_key(ClientId::new(1 << 64 | u128::from(turn.operation)))
        } else {
            let client = ClientId::new((turn.operation / SESSION_OPERATIONS).into());
            RequestHeader { client, sequence: turn.operation + 1, acknowledged: 0, since: None }
        };
        let entry = Entry { principal, session: Some(header), ..operation.into() };

        self.sent.truncate(SENT_MAX - 1);
        self.sent.insert(0, entry.clone());
        entry
    }

    /// Repeats a request after a new login. Sometimes another user asks for the saved reply.
    fn retry(&self, release: Release, random: &mut Random) -> Option<Entry> {
        let mut entry = self.sent.get(random.index(self.sent.len()))?.clone();

        // Each attempt has its own random bits for the id of a lease. Its proposer also adds the
        // other fields for leases again, perhaps after an upgrade.
        entry = requests::with_lease_fields(entry, release, random);
        if let Operation::Increment(increment) = &mut entry.operation
            && increment.request.ttl != 0
        {
            increment.random += random.below(3);
        }

        let user = match &entry.principal {
            Principal::User(identity) if random.below(3) > 0 => &identity.user,
            Principal::User(_) | Principal::Anonymous | Principal::System => {
                USERS[random.index(USERS.len())]
            }
        };

        Some(Entry { principal: self.login(user, random), ..entry })
    }

    /// Returns the identity of a user. Some identities are older than the user's password.
    fn login(&self, user: &str, random: &mut Random) -> Principal {
        let age = if random.below(10) == 0 { random.magnitude(1, 30) } else { 0 };
        let revision = self.revision.saturating_sub(age);
        Principal::User(Identity { user: user.into(), revision })
    }
}

/// Returns the coverage mark for a denied entry.
pub(super) fn mark_of(error: Error) -> Option<Mark> {
    let marks =
        [(Error::PermissionDenied, Mark::WriteDenied), (Error::OldRevision, Mark::OldIdentity)];
    marks.into_iter().find_map(|(known, mark)| (known == error).then_some(mark))
}

/// Returns a change to the users and roles. Additions are more frequent than removals, so that
/// most users have some rights.
fn change(random: &mut Random, keys: u64) -> Command {
    let user = USERS[random.index(USERS.len())].to_owned();
    let role = ROLES[1 + random.index(ROLES.len() - 1)].to_owned();
    let password_hash = PasswordHash::from_bcrypt(format!("$2{:058}", random.next()).as_bytes());
    let (key, range_end) = range(random, keys);

    match random.below(100) {
        0..8 => Command::Enable,
        8 => Command::Disable,
        9..21 => Command::UserAdd { user, password_hash: Some(password_hash) },
        21..23 => Command::UserDelete { user },
        23..26 => Command::UserChangePassword { user, password_hash },
        26..32 => Command::UserGrantRole { user: ROOT.to_owned(), role: ROOT.to_owned() },
        32 => Command::UserGrantRole { user, role: ROOT.to_owned() },
        33..36 => Command::UserRevokeRole { user, role: ROOT.to_owned() },
        36..49 => Command::UserGrantRole { user, role },
        49..54 => Command::UserRevokeRole { user, role },
        54..62 => Command::RoleAdd { role: ROLES[random.index(ROLES.len())].to_owned() },
        62 => Command::RoleDelete { role: ROLES[random.index(ROLES.len())].to_owned() },
        63..85 => {
            let perm_type = [0, 1, 2, 2][random.index(4)];
            let permission = Some(Permission { perm_type, key, range_end });
            Command::RoleGrantPermission { role, permission }
        }
        _ => Command::RoleRevokePermission { role, key, range_end },
    }
}

/// Returns one of a few ranges of keys or topics. They overlap, touch, or leave small gaps.
fn range(random: &mut Random, keys: u64) -> (Bytes, Bytes) {
    let key = |number: u64| format!("k{number:05}");
    let topic = |name: &str| format!("{TOPIC_PREFIX}{name}");

    let (first, end) = match random.below(12) {
        0 => ("\0".to_owned(), key(1)),
        1 => (key(0), String::new()),
        2 => (key(0), key(2)),
        3 => (key(2), String::new()),
        4 => (key(2), key(4)),
        // With few keys, this range is invalid.
        5 => (key(3), key(keys / 2)),
        6 => (key(keys / 2), "\0".to_owned()),
        7 => (key(1), key(keys)),
        8 => (key(keys / 4), key(keys)),
        9 => (topic("t0"), String::new()),
        _ => (topic("t1"), topic("u")),
    };
    (first.into(), end.into())
}

/// Returns whether the workload proposes an operation as a member, and not as a client.
fn is_of_member(operation: &Operation) -> bool {
    match operation {
        Operation::RaiseAlarm(_)
        | Operation::ClearAlarm(_)
        | Operation::TrimSessions(_)
        | Operation::Redeliver(_) => true,
        Operation::CreateTopic(_)
        | Operation::UpdateTopic(_)
        | Operation::DeleteTopic(_)
        | Operation::Append(_)
        | Operation::Take(_)
        | Operation::TakeWait(_)
        | Operation::Ack(_)
        | Operation::AckAndTake(_)
        | Operation::Extend(_)
        | Operation::Nack(_)
        | Operation::Redrive(_)
        | Operation::Purge(_)
        | Operation::Transact(_)
        | Operation::Tick(_)
        | Operation::Auth(_)
        | Operation::Publish(_)
        | Operation::ActivateAlarm(_)
        | Operation::DeactivateAlarm(_)
        | Operation::PauseWrites(_)
        | Operation::BackupSettings(_)
        | Operation::BackupProgress(_)
        | Operation::BumpRevision(_)
        | on_keys!()
        | on_leases!() => false,
    }
}

/// Returns a change to the alarms. Most changes remove one, so that most writes are accepted.
fn alarm(random: &mut Random) -> Operation {
    let member = random.between(1, 2);
    match random.below(25) {
        0..2 => Operation::RaiseAlarm(RaiseAlarm {
            member,
            quota: random.between(1, 9),
            is_disk: false,
            is_explicit: false,
        }),
        2 => Operation::ActivateAlarm(ActivateAlarm { member }),
        3..14 => Operation::ClearAlarm(ClearAlarm { member }),
        _ => Operation::DeactivateAlarm(DeactivateAlarm { member }),
    }
}
