//! The state machine, and the path of an entry through it.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use quorate_auth::Auth;
use quorate_proto::entry::{AuthCommand, BumpRevision, Empty, Publish};
use quorate_queue::Topics;
use quorate_raft::{EntryId, Term};
use quorate_replica::sessions::{Limits, SessionTable};
use quorate_replica::{
    Base, Checkpoint, Command, DeltaReader, History, RawStateMachine, ReplyMode, Version,
    WriteSnapshot,
};
use quorate_store::Store;

use crate::authorize::{Decision, authorize};
use crate::entry::reply::Saved;
use crate::recovery::apply_bump;
use crate::snapshot::{self, Head, LoadStore};
use crate::{
    Alarms, Backups, Entry, Error, Lineage, Operation, RELEASE_WITH_LINEAGE, RELEASE_WITH_TIMES,
    Reply, Response, Times, entry,
};

/// The response to an operation that returns no data.
const DONE: Response = Response::Done(Empty {});

/// A number of pairs with which a reply is too large for a session to save it. An encoded pair has
/// at least eight bytes.
const UNSAVED_PAIRS: usize = 1 << 18;
const _: () = assert!(Limits::STANDARD.reply_bytes_max < 8 * UNSAVED_PAIRS as u64);

/// The published attributes by member id, shared with request handlers.
pub type Attributes = Arc<RwLock<BTreeMap<u64, Publish>>>;

/// The replicated state of a server.
#[derive(Debug)]
pub struct ServerState {
    data: Data,
    sessions: SessionTable,
    times: Times,
    lineage: Lineage,
    load_store: LoadStore,
    /// The cluster version, on which every new behaviour and format must depend.
    version: Version,
    #[cfg(feature = "next-release")]
    proposers: crate::next_release::Proposers,
}

/// The parts of the state that have changed, for waking the tasks that wait for them. The store
/// and the topics report their own changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// True if a caller may have lost a permission or a token.
    pub auth: bool,
    /// True if the alarms may have changed.
    pub alarms: bool,
    /// True if a member has asked to delay new data. Only admission reacts, and apply never does.
    pub pause: bool,
    /// True if the knowledge of the continuous backup may have changed.
    pub backups: bool,
}

/// The state on which operations act. A session runs an operation, so the sessions are separate.
#[derive(Debug)]
struct Data {
    store: Store,
    topics: Topics,
    auth: Auth,
    alarms: Alarms,
    attributes: Attributes,
    backups: Backups,
    /// True from a restore until its revision is raised.
    awaits_bump: bool,
    changes: Changes,
}

impl ServerState {
    /// Combines the parts into one state machine. It has no alarms and no sessions.
    #[must_use]
    pub fn new(store: Store, topics: Topics, auth: Auth, attributes: Attributes) -> Self {
        let data = Data {
            store,
            topics,
            auth,
            alarms: Alarms::default(),
            attributes,
            backups: Backups::default(),
            awaits_bump: false,
            changes: Changes::default(),
        };
        Self {
            data,
            sessions: SessionTable::new(Limits::STANDARD),
            times: Times::default(),
            lineage: Lineage::default(),
            load_store: snapshot::load_store,
            version: Version::FIRST,
            #[cfg(feature = "next-release")]
            proposers: Default::default(),
        }
    }

    /// Sets the function that loads the store from a checkpoint, such as one that uses threads.
    #[must_use]
    pub fn with_loader(self, load_store: LoadStore) -> Self {
        Self { load_store, ..self }
    }

    /// Returns the keys and leases.
    pub fn store(&self) -> &Store {
        &self.data.store
    }

    /// Returns the topics.
    pub fn topics(&self) -> &Topics {
        &self.data.topics
    }

    /// Returns the users and roles.
    pub fn auth(&self) -> &Auth {
        &self.data.auth
    }

    /// Returns the active alarms.
    pub fn alarms(&self) -> &Alarms {
        &self.data.alarms
    }

    /// Returns the sessions and idempotency keys.
    pub fn sessions(&self) -> &SessionTable {
        &self.sessions
    }

    /// Returns the times of the revisions.
    pub fn times(&self) -> &Times {
        &self.times
    }

    /// Returns the summary of the applied log.
    pub fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// Returns the knowledge of the continuous backup.
    pub fn backups(&self) -> &Backups {
        &self.data.backups
    }

    /// Returns true if the state was restored, and needs [`Operation::BumpRevision`] before a
    /// client may see it.
    pub fn awaits_bump(&self) -> bool {
        self.data.awaits_bump
    }

    /// Marks a restored state, so that its cluster raises the revision when it starts.
    pub fn await_bump(&mut self) {
        self.data.awaits_bump = true;
    }

    /// Returns the cluster version as of the last applied entry.
    pub fn cluster_version(&self) -> Version {
        self.version
    }

    /// Returns the estimated memory of the store, the topics and the users.
    pub fn usage(&self) -> u64 {
        self.store().usage() + self.topics().usage() + self.auth().usage()
    }

    /// Returns the parts that a backup contains.
    #[must_use]
    pub fn into_data(self) -> (Store, Topics, quorate_auth::View) {
        (self.data.store, self.data.topics, Arc::unwrap_or_clone(self.data.auth.view()))
    }

    /// Returns the changes since the last call.
    pub fn take_changes(&mut self) -> Changes {
        std::mem::take(&mut self.data.changes)
    }

    /// Applies one command. Returns its reply if a client of this member waits for it.
    ///
    /// # Errors
    /// Returns [`Error::Unknown`] if this release does not know the command. The state must then
    /// apply no later one.
    pub fn try_apply(&mut self, command: &Command) -> Result<Option<Reply>, Error> {
        if RELEASE_WITH_LINEAGE <= self.version.release {
            self.lineage.record(command);
        }

        #[cfg(feature = "next-release")]
        let command = &self.proposers.apply(command, self.version);
        let reply = match Entry::decode(&command.body) {
            Ok(entry) if RELEASE_WITH_TIMES <= self.version.release => {
                self.run_timed_entry(command, entry)
            }
            Ok(entry) => self.run_entry(command, entry),
            Err(Error::Unknown) => return Err(Error::Unknown),
            Err(error) => (command.reply_mode == ReplyMode::Reply).then_some(Err(error)),
        };

        self.data.store.free_step();
        Ok(reply)
    }

    /// Runs an entry, and records its time.
    fn run_timed_entry(&mut self, command: &Command, entry: Entry) -> Option<Reply> {
        let index = command.index.value();
        if let Operation::ClockJump(jump) = entry.operation {
            self.times.on_jump(index, self.data.store.status().revision, jump);
            return self.run_entry(command, entry);
        }

        // Most entries share the mark of their second, and need not read the store's status.
        let id = EntryId::new(command.term, command.index);
        if !self.times.on_command(id, entry.time, || self.data.store.status().revision) {
            return self.run_entry(command, entry);
        }

        let before = self.store().status().revision;
        let reply = self.run_entry(command, entry);
        let after = self.store().status();
        if before < after.revision {
            self.times.add_mark(before + 1, after.compacted);
        }
        reply
    }

    /// Checks the access, the session and the alarms, and executes the operation.
    fn run_entry(&mut self, command: &Command, entry: Entry) -> Option<Reply> {
        let is_wanted = command.reply_mode == ReplyMode::Reply;
        let Self { data, sessions, .. } = self;
        let Decision { denial, session } = authorize(&entry, &data.auth, &data.store, sessions);
        // No caller is denied a trim, and `execute` cannot reach the sessions.
        if let Operation::TrimSessions(trim) = entry.operation {
            sessions.trim(trim.bytes_max);
        }
        let repeated = session.map(|header| (header, entry.repeated_part(&command.body)));
        // A retry receives its saved reply even after a loss of rights, and during an alarm.
        let run = |reply_mode, pairs_max| match denial {
            Some(error) => Err(Error::Denied(error)),
            None if !data.alarms.is_empty() && 0 < entry.growth() => Err(Error::NoSpace),
            None if entry.is_over_quota => Err(Error::NoSpace),
            None => {
                let reply = data.execute(entry.operation, command.term, reply_mode, pairs_max);
                if let Ok(Response::LeaseGrant(granted)) = &reply
                    && let Some(user) = entry.principal.number(|| data.auth.view())
                {
                    data.store.set_lease_user(granted.id, user);
                }
                reply
            }
        };
        let Some((header, request)) = repeated else {
            return is_wanted
                .then_some(run(command.reply_mode, if is_wanted { usize::MAX } else { 0 }));
        };
        // Every member builds the reply, because a retry may reach any of them.
        let pairs_max = if is_wanted { usize::MAX } else { UNSAVED_PAIRS };
        let saved = sessions
            .apply_once(command, &header, request, || Saved(run(ReplyMode::Reply, pairs_max)));
        saved.map(|saved| saved?.0)
    }

    /// Captures everything except the store, which `keys` writes.
    fn capture(&self, keys: WriteSnapshot) -> WriteSnapshot {
        let members = self.data.attributes.read().unwrap_or_else(PoisonError::into_inner).clone();
        let (alarms, times) = (self.alarms().clone(), self.times.clone());
        let (auth, topics) = (self.auth().view(), self.topics().snapshot());
        let lineage = self.lineage.clone();
        let backups = self.backups().clone();
        let awaits_bump = self.awaits_bump();
        #[cfg(feature = "next-release")]
        let proposers = self.proposers.section(self.version);
        self.sessions.followed_by(Box::new(move |out| {
            Head {
                members,
                alarms,
                times,
                lineage,
                backups,
                awaits_bump,
                auth: &auth,
                topics: &topics,
                #[cfg(feature = "next-release")]
                proposers,
            }
            .write(out, Vec::new(), keys)
        }))
    }
}

impl Default for ServerState {
    fn default() -> Self {
        Self::new(Store::new(), Topics::new(), Auth::new(), Attributes::default())
    }
}

impl Data {
    /// Runs an operation. Its reply may omit the pairs after the first `pairs_max`.
    fn execute(
        &mut self,
        operation: Operation,
        term: Term,
        reply_mode: ReplyMode,
        pairs_max: usize,
    ) -> Reply {
        let Self { store, topics, attributes, .. } = self;
        Ok(match operation {
            Operation::Put(put) => Response::Put(store.put(&put, reply_mode)?),
            Operation::DeleteRange(range) => {
                Response::DeleteRange(store.delete_range_within(&range, pairs_max))
            }
            Operation::Txn(txn) => Response::Txn(store.txn_within(&txn, pairs_max)?),
            Operation::Compact(compact) => Response::Compact(store.compact(compact)?),
            Operation::LeaseGrant(grant) => Response::LeaseGrant(store.grant_lease(grant)?),
            Operation::NewLease(new) => Response::LeaseGrant(store.new_lease(new)?),
            Operation::LeasedTxn(leased) => Response::LeasedTxn(store.leased_txn(leased)?),
            Operation::LeaseRevoke(lease) => Response::LeaseRevoke(store.revoke_lease(lease.id)?),
            Operation::Expire(expiry) => store.expire(term.value(), &expiry).map(|()| DONE)?,

            Operation::CreateTopic(create) => Response::CreateTopic(topics.create(&create)?),
            Operation::DeleteTopic(delete) => Response::DeleteTopic(topics.delete(&delete)?),
            Operation::Append(append) => Response::Append(topics.append(&append)?),
            Operation::Take(take) => Response::Take(topics.take(&take, reply_mode)?),
            Operation::TakeWait(take) => Response::TakeWait(topics.take(&take, reply_mode)?),
            Operation::Ack(ack) => Response::Ack(topics.ack(&ack)?),
            Operation::Redeliver(due) => {
                topics.redeliver(&due.deliveries);
                DONE
            }

            Operation::Auth(command) => {
                self.change_users(&command).map(|()| DONE).map_err(Error::Auth)?
            }
            Operation::Publish(member) => {
                let mut known = attributes.write().unwrap_or_else(PoisonError::into_inner);
                known.insert(member.id, member);
                DONE
            }
            Operation::RaiseAlarm(alarm) => {
                self.change_alarms(|all| all.raise(alarm.member, alarm.quota))
            }
            Operation::ClearAlarm(alarm) => self.change_alarms(|all| all.clear(alarm.member)),
            Operation::ActivateAlarm(alarm) => self.change_alarms(|all| all.activate(alarm.member)),
            Operation::DeactivateAlarm(alarm) => {
                self.change_alarms(|all| all.deactivate(alarm.member))
            }
            // The caller has handled these, because their state is not part of the data.
            Operation::TrimSessions(_) | Operation::ClockJump(_) => DONE,
            Operation::PauseWrites(_) => {
                self.changes.pause = true;
                DONE
            }

            Operation::BackupSettings(new) => self.change_backups(|all| all.set_settings(new)),
            Operation::BackupProgress(new) => {
                self.change_backups(|all| all.set_progress(term, &new))
            }
            Operation::BumpRevision(bump) => self.bump_revision(bump),
        })
    }

    fn change_backups(&mut self, change: impl FnOnce(&mut Backups)) -> Response {
        change(&mut self.backups);
        self.changes.backups = true;
        DONE
    }

    /// Raises the numbers of a restored state. Each member proposes this, and the first one wins.
    fn bump_revision(&mut self, bump: BumpRevision) -> Response {
        if std::mem::take(&mut self.awaits_bump) {
            apply_bump(bump, &mut self.store, &mut self.topics);
        }
        DONE
    }

    fn change_alarms(&mut self, change: impl FnOnce(&mut Alarms)) -> Response {
        change(&mut self.alarms);
        self.changes.alarms = true;
        DONE
    }

    fn change_users(&mut self, command: &AuthCommand) -> quorate_auth::Reply {
        let command = quorate_auth::Command::try_from(command)?;
        // Logins are frequent and remove no rights, so they must not wake every open stream.
        let is_login = matches!(command, quorate_auth::Command::Authenticate { .. });
        self.auth.apply(command)?;
        self.changes.auth |= !is_login;
        Ok(())
    }
}

impl RawStateMachine for ServerState {
    type Reply = Reply;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Reply>) {
        assert!(!self.store().status().is_discarded, "a discarded state applies nothing");
        for command in commands {
            // Other members may know the entry, so skipping it would make the states diverge.
            let Ok(reply) = self.try_apply(command) else {
                panic!(
                    "entry {} has a command that cluster version {} does not know, so it was not \
                     applied. Start this member with the newest release that any member has run, \
                     which must be later than quorate {}",
                    command.index,
                    self.version,
                    env!("CARGO_PKG_VERSION")
                )
            };
            replies.extend(reply);
        }
    }

    fn set_version(&mut self, version: Version) {
        self.version = version;
    }

    fn is_short(&self, command: &Bytes) -> bool {
        entry::is_short(command)
    }

    fn maintain(&mut self) -> bool {
        self.data.store.free_compacted()
    }

    fn snapshot(&self) -> WriteSnapshot {
        let store = self.store().snapshot();
        self.capture(Box::new(move |out| store.write_to(out)))
    }

    fn checkpoint(&mut self, stored: u64) -> Checkpoint {
        let store = self.data.store.checkpoint(stored.cast_signed());
        let keys = store.head();
        let status = store.view().status();
        let (revision, bytes) =
            (status.compacted.cast_unsigned(), status.bytes_live.cast_unsigned());
        let history = History {
            base: store.base().map(|content| Base { revision, bytes, content }),
            revision: store.view().revision().cast_unsigned(),
            bytes: store.bytes_estimate(),
            can_continue: store.can_continue(stored.cast_signed()),
            encode: Box::new(|earlier, stored| store.into_delta(earlier, stored.cast_signed())),
        };
        let head = self.capture(Box::new(move |out| out.write_all(&keys)));
        Checkpoint { head, history: Some(history) }
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.restore_checkpoint(Vec::new(), from)
    }

    fn restore_checkpoint(
        &mut self,
        deltas: Vec<DeltaReader>,
        head: &mut dyn Read,
    ) -> io::Result<()> {
        let sessions = SessionTable::read(head, Limits::STANDARD)?;
        let loaded = snapshot::read(head, deltas, self.load_store)?;
        let data = &mut self.data;
        // No reader may see the new keys with the old permissions.
        data.auth.replace(loaded.auth);
        data.store.replace(loaded.store);
        data.topics.replace(loaded.topics);
        data.alarms = loaded.alarms;
        *data.attributes.write().unwrap_or_else(PoisonError::into_inner) = loaded.members;
        data.backups = loaded.backups;
        data.awaits_bump = loaded.awaits_bump;
        data.changes = Changes { auth: true, alarms: true, pause: false, backups: true };
        (self.sessions, self.times, self.lineage) = (sessions, loaded.times, loaded.lineage);
        #[cfg(feature = "next-release")]
        {
            self.proposers = loaded.proposers;
        }
        Ok(())
    }

    /// Keeps the users, so that callers are still checked.
    fn discard(&mut self) -> bool {
        self.data.store.discard();
        self.data.topics.discard();
        self.sessions = SessionTable::new(Limits::STANDARD);
        true
    }

    fn digest(&self) -> u64 {
        let data = self.store().state_hash() ^ self.topics().state_hash() ^ self.times.digest();
        let data = data ^ u64::from(self.awaits_bump());
        #[cfg(feature = "next-release")]
        let data = data ^ self.proposers.digest();
        self.sessions.digest(data ^ self.alarms().digest() ^ self.auth().view().state_hash())
    }
}
