//! The state machine, and the path of an entry through it.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use quorate_auth::Auth;
use quorate_proto::entry::{AuthCommand, BumpRevision, Empty, Increment, Publish};
use quorate_proto::etcdserverpb::TxnResponse;
use quorate_proto::v1::{IncrementResponse, TransactRequest, TransactResponse};
use quorate_queue::{Proposal, Topics};
use quorate_raft::Term;
use quorate_replica::sessions::{Limits, SavedReply, SessionTable};
use quorate_replica::{
    Checkpoint, Command, DeltaReader, Failure, LocalCopies, RawStateMachine, ReplyMode,
    ResourceStatus, ValueFile, ValueStore, Version, WriteSnapshot,
};
use quorate_store::{IncompleteReply, LeaseSource, SearchScope, Store, TtlTarget, WorkLimit};

use crate::authorize::{Decision, authorize};
use crate::backups::apply_bump;
use crate::cost::ENCODED_PAIR_BYTES_MIN;
use crate::entry::reply::{Executed, Saved};
use crate::snapshot::{self, Contents, Files, Head, Keys, LoadStore, Loaded};
use crate::space::is_backlog_full;
use crate::{
    Alarms, Backups, Cause, Entry, Error, Lineage, Operation, Principal, Reply, Response, Times,
    entry,
};

/// The response to an operation that returns no data.
const DONE: Response = Response::Done(Empty {});

/// A number of pairs with which a reply is too large for a session to save it.
const UNSAVED_PAIRS: usize = 1 << 18;
const _: () =
    assert!(Limits::STANDARD.reply_bytes_max < ENCODED_PAIR_BYTES_MIN * UNSAVED_PAIRS as u64);

/// The error of an entry that needs a value from a damaged file.
const UNREADABLE: Error = Error::Store(quorate_store::Error::Unreadable);

/// The same for the operator.
const NEEDS_LOST_VALUE: &str = "it needs a value from a damaged file";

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
    /// The entry that could not be applied. No later one is, until the state is restored.
    failure: Option<Failure>,
}

/// The parts of the state that have changed, for waking the tasks that wait for them. The store
/// and the topics report their own changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// True if a caller may have lost a permission or a token.
    pub auth: bool,
    /// True if the alarms may have changed.
    pub alarms: bool,
    /// The growth above which a member has asked to delay writes. Only admission reacts to it.
    pub pause: Option<u64>,
    /// True if the knowledge of the continuous backup may have changed.
    pub backups: bool,
    /// True if a lease may have been granted, whose timer must start.
    pub grant: bool,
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
    /// True if the current entry has not had the effect that it has on other members.
    has_failed: bool,
}

/// The parameters with which one operation runs.
#[derive(Clone, Copy)]
struct Execution {
    /// The term of the operation's entry.
    term: Term,
    reply_mode: ReplyMode,
    /// The number of pairs after which the reply may omit the others.
    pairs_max: usize,
    /// True if a session saves the reply, which is then a part of the state.
    is_saved: bool,
    work_limit: WorkLimit,
    proposal: Proposal,
    /// The start of the new leases that have a deadline, and the seed of a transaction's leases.
    leases: LeaseSource,
    /// See [`Entry::exact_ttl`].
    exact_ttl: Option<i64>,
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
            has_failed: false,
        };

        Self {
            data,
            sessions: SessionTable::new(Limits::STANDARD),
            times: Times::default(),
            lineage: Lineage::default(),
            load_store: snapshot::load_store,
            version: Version::FIRST,
            failure: None,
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

    /// Returns the estimated memory of the store, the topics and the users. It excludes the large
    /// values that only wait for the next checkpoint.
    pub fn usage(&self) -> u64 {
        let unflushed = self.store().status().large.memory;
        self.store().usage().saturating_sub(unflushed) + self.topics().usage() + self.auth().usage()
    }

    /// Returns the part of [`Self::usage`] that old versions of keys and the list of changes need.
    pub fn history_usage(&self) -> u64 {
        let status = self.store().status();
        let unflushed = status.large.memory - status.large_live.memory;
        (status.usage.values - status.usage_live).saturating_sub(unflushed)
    }

    /// Captures the state like [`RawStateMachine::snapshot`], but without the large values up to
    /// the revision `covered`. Value files must supply those to [`Self::restore_spooled`].
    pub fn snapshot_after(&self, covered: i64) -> WriteSnapshot {
        let topics = Arc::new(self.topics().snapshot());
        let keys = Keys::with_values_after(&self.store().snapshot(), covered);
        self.capture(topics, Contents::InSection, keys)
    }

    /// Restores the output of [`Self::snapshot_after`], with the files of a spool.
    ///
    /// # Errors
    /// Fails if the input is unreadable or damaged, or if the files leave a gap.
    pub fn restore_spooled(
        &mut self,
        values: Vec<ValueFile>,
        from: &mut dyn Read,
    ) -> io::Result<()> {
        self.restore_files(Files { chains: Vec::new(), values, is_durable: false }, from)
    }

    /// Moves large values to the store's spool. See [`Store::spill`].
    ///
    /// # Errors
    /// Fails if the spool fails.
    pub fn spill(&mut self) -> io::Result<()> {
        self.data.store.spill()
    }

    /// Reads all large values. Makes each unreadable one readable again, if one of the `spares` or
    /// of the log's `commands` has it. Reads only as many commands as that needs.
    ///
    /// # Errors
    /// Fails if the store's spool fails.
    pub fn recover_values(
        &mut self,
        spares: Vec<ValueFile>,
        commands: &mut dyn Iterator<Item = Bytes>,
    ) -> io::Result<()> {
        self.recover_in(SearchScope::AllFiles, spares, commands)
    }

    /// Lets [`Self::try_apply`] treat lost values like a member without peers. An entry then fails
    /// only if it copies a lost value, or needs its order.
    pub fn continue_without_peers(&mut self) {
        self.set_sole_member(true);
    }

    fn recover_in(
        &self,
        scope: SearchScope,
        spares: Vec<ValueFile>,
        commands: &mut dyn Iterator<Item = Bytes>,
    ) -> io::Result<()> {
        let mut recovery = self.store().begin_recovery(scope, spares)?;

        while !recovery.is_complete() {
            let Some(command) = commands.next() else { break };
            let Ok(entry) = Entry::decode(&command) else { continue };
            if let Some(write) = entry.write() {
                recovery.search(write)?;
            }
        }
        recovery.finish()
    }

    /// Returns the parts that a backup contains.
    #[must_use]
    pub fn into_data(self) -> (Store, Topics, quorate_auth::View) {
        let Data { store, topics, auth, .. } = self.data;
        (store, topics, Arc::unwrap_or_clone(auth.view()))
    }

    /// Returns the changes since the last call.
    pub fn take_changes(&mut self) -> Changes {
        std::mem::take(&mut self.data.changes)
    }

    /// Applies one command. Returns its reply if a client of this member waits for it.
    ///
    /// # Errors
    /// Returns [`Error::Unknown`] if this release does not know the command, and the store's error
    /// if the command needs an unreadable value. The state must then apply no later one.
    pub fn try_apply(&mut self, command: &Command) -> Result<Option<Reply>, Error> {
        if self.failure.is_some() {
            return Err(UNREADABLE);
        }
        self.lineage.record(command);

        let steps_before = self.store().steps();
        let reply = match Entry::decode(&command.body) {
            Ok(entry) => self.run_timed_entry(command, entry),
            Err(Error::Unknown) => return Err(Error::Unknown),
            // No member can decode the entry, so all of them skip it.
            Err(error) if command.reply_mode == ReplyMode::Reply => Some(Err(error)),
            Err(_) => None,
        };
        self.store().record_entry(steps_before);

        if std::mem::take(&mut self.data.has_failed) {
            let cause = NEEDS_LOST_VALUE.to_owned();
            self.failure = Some(Failure { index: command.index, cause });
            return Err(UNREADABLE);
        }

        // One step for each entry lets a compaction keep up with the writes.
        self.data.store.free_step();
        Ok(reply)
    }

    /// Runs an entry, and records its time.
    fn run_timed_entry(&mut self, command: &Command, entry: Entry) -> Option<Reply> {
        // A mark records the time of a run of revisions. Most entries share the mark of their
        // second, and need not read the store's status.
        let needs_mark = self.times.on_command(command.index, entry.time);
        if !needs_mark {
            return self.run_entry(command, entry);
        }

        let revision_before = self.store().status().revision;
        let reply = self.run_entry(command, entry);

        // An entry that has created no revision gets no mark.
        let status = self.store().status();
        if revision_before < status.revision {
            self.times.add_mark(revision_before + 1, status.compacted);
        }
        reply
    }

    /// Checks the access, the session and the alarms, and executes the operation. Returns the reply
    /// if this member wants it.
    fn run_entry(&mut self, command: &Command, entry: Entry) -> Option<Reply> {
        let Self { data, sessions, .. } = self;
        let Decision { denial, session } = authorize(&entry, &data.auth, &data.store, sessions);

        // No caller is denied a trim, and `execute` cannot reach the sessions.
        if let Operation::TrimSessions(trim) = entry.operation {
            sessions.trim(trim.bytes_max);
        }

        // `pairs_max` limits the key-value pairs in the reply. An unwanted reply needs none.
        let is_reply_wanted = command.reply_mode == ReplyMode::Reply;
        let execution = Execution {
            term: command.term,
            reply_mode: command.reply_mode,
            pairs_max: if is_reply_wanted { usize::MAX } else { 0 },
            is_saved: session.is_some(),
            work_limit: entry.work_limit(),
            proposal: entry.proposal(),
            leases: entry.lease_source(),
            exact_ttl: entry.exact_ttl,
        };
        let Some(header) = session else {
            let reply = data.run(entry, denial, execution).into_reply();
            return is_reply_wanted.then_some(reply);
        };

        // Every member builds the reply, because a retry may reach any of them. If it is only
        // saved, it ends at a size that the session would not save anyway.
        let execution = Execution {
            reply_mode: ReplyMode::Reply,
            pairs_max: if is_reply_wanted { usize::MAX } else { UNSAVED_PAIRS },
            ..execution
        };

        // The checks can reject only the first attempt. A retry receives its saved reply even after
        // a loss of rights, and during an alarm.
        let request = entry.repeated_part(&command.body);
        let saved_bytes_max = entry.saved_bytes_max;
        let first_attempt = || data.run(entry, denial, execution);

        // A decoded reply is a copy, so it must wait until the proposer has reserved its memory.
        // The session records this retry as it does on the members that send no reply.
        if is_reply_wanted && let Some(bytes_max) = saved_bytes_max {
            let bytes = sessions.saved_bytes(header);
            if bytes_max < bytes {
                let unanswered = Command { reply_mode: ReplyMode::NoReply, ..command.clone() };
                sessions.apply_once(&unanswered, &header, request, first_attempt);
                return Some(Err(Error::LargeSavedReply { bytes }));
            }
        }

        match sessions.apply_once(command, &header, request, first_attempt)? {
            Ok(executed) => Some(executed.into_reply()),
            Err(error) => Some(Err(Error::Session(error))),
        }
    }

    fn restore_files(&mut self, files: Files, head: &mut dyn Read) -> io::Result<()> {
        // Read everything first, so that a damaged checkpoint changes nothing.
        let loaded = snapshot::read(head, files, self.store(), self.load_store)?;
        self.replace(loaded);
        Ok(())
    }

    pub(crate) fn replace(&mut self, loaded: Loaded) {
        // The users come first, because no reader may see the new keys with the old permissions.
        let data = &mut self.data;
        data.auth.replace(loaded.auth);
        data.store.replace(loaded.store);
        data.topics.replace(loaded.topics);
        data.alarms = loaded.alarms;
        *data.attributes.write().unwrap_or_else(PoisonError::into_inner) = loaded.members;
        data.backups = loaded.backups;
        data.awaits_bump = loaded.awaits_bump;

        // Any part may have changed. A pause is not a part of the state, so none is reported.
        data.changes =
            Changes { auth: true, alarms: true, pause: None, backups: true, grant: true };

        self.sessions = loaded.sessions.unwrap_or_else(|| SessionTable::new(Limits::STANDARD));
        self.times = loaded.times;
        self.lineage = loaded.lineage;
        self.failure = None;
    }

    pub(crate) fn store_mut(&mut self) -> &mut Store {
        &mut self.data.store
    }

    /// Captures everything except the `topics` and the `keys`.
    fn capture(
        &self,
        topics: Arc<quorate_queue::Snapshot>,
        contents: Contents,
        keys: Keys,
    ) -> WriteSnapshot {
        // The result is written while later entries are applied, so it must own all parts.
        let members = self.data.attributes.read().unwrap_or_else(PoisonError::into_inner).clone();
        let alarms = self.alarms().clone();
        let times = self.times.clone();
        let auth = self.auth().view();
        let lineage = self.lineage.clone();
        let backups = self.backups().clone();
        let awaits_bump = self.awaits_bump();
        let sessions = Some(self.sessions.followed_by(Box::new(|_| Ok(()))));

        Box::new(move |out| {
            let head = Head {
                sessions,
                missing: Vec::new(),
                members,
                alarms,
                times,
                lineage,
                backups,
                awaits_bump,
                auth: &auth,
                topics: &topics,
                contents,
            };
            head.write(out, keys)
        })
    }
}

impl Default for ServerState {
    fn default() -> Self {
        Self::new(Store::new(), Topics::new(), Auth::new(), Attributes::default())
    }
}

impl Data {
    /// Runs an entry's operation, and records whether a lost value has changed its effect.
    fn run(
        &mut self,
        entry: Entry,
        denial: Option<quorate_auth::Error>,
        execution: Execution,
    ) -> Executed {
        let reply = self.check_and_execute(entry, denial, execution);
        let Some(defect) = self.store.take_incomplete_reply() else {
            self.has_failed = matches!(reply, Err(UNREADABLE));
            return Executed::Complete(Saved(reply));
        };

        // A reply that only a client receives may fail, like one that the network loses. A saved
        // one must have the right size, and a member with peers can get all of it from them.
        let can_save = self.store.is_sole_member() && defect == IncompleteReply::LacksValues;
        self.has_failed = execution.is_saved && !can_save;
        Executed::Incomplete { bytes: Saved(reply).saved_len() }
    }

    /// Executes an entry's operation, unless the access check or a lack of space rejects it.
    fn check_and_execute(
        &mut self,
        entry: Entry,
        denial: Option<quorate_auth::Error>,
        execution: Execution,
    ) -> Reply {
        if let Some(error) = denial {
            return Err(Error::Denied(error));
        }

        let grows_during_alarm = !self.alarms.is_empty() && 0 < entry.growth();
        if grows_during_alarm || entry.is_over_quota {
            let exists = entry.creates_existing_topic(&self.topics.reader());
            return Err(if exists { quorate_queue::Error::Exists.into() } else { Error::NoSpace });
        }

        let is_grant = entry.grant().is_some() || entry.lease_seed.is_some();
        let reply = self.execute(entry.operation, &entry.principal, execution);
        self.changes.grant |= is_grant && reply.is_ok();

        // Each user's leases without keys are limited, so the store must know their user.
        if let Ok(Response::LeaseGrant(granted)) = &reply
            && let Some(user) = entry.principal.number(|| self.auth.view())
        {
            self.store.set_lease_user(granted.id, user);
        }
        reply
    }

    /// Passes an operation to the part of the state that it changes.
    fn execute(
        &mut self,
        operation: Operation,
        principal: &Principal,
        execution: Execution,
    ) -> Reply {
        let Execution { term, reply_mode, pairs_max, work_limit, proposal, .. } = execution;
        let Self { store, topics, auth, .. } = self;
        let Execution { leases, exact_ttl, .. } = execution;
        let caller = || principal.topic_caller(&auth.view());

        let response = match operation {
            Operation::Put(put) => Response::Put(store.put(&put, reply_mode)?),
            Operation::DeleteRange(range) => {
                Response::DeleteRange(store.delete_range_within(&range, pairs_max))
            }
            Operation::Txn(txn) => {
                Response::Txn(store.txn_with_leases(&txn, pairs_max, work_limit, leases)?)
            }
            Operation::Increment(add) => Response::Increment(increment(store, add, execution)?),
            Operation::Compact(compact) => Response::Compact(store.compact(compact)?),

            Operation::LeaseGrant(grant) => Response::LeaseGrant(store.grant_lease(grant)?),
            Operation::NewLease(mut new) => {
                new.ttl = exact_ttl.unwrap_or(new.ttl);
                Response::LeaseGrant(store.new_lease(new, leases.start_ms)?)
            }
            Operation::LeasedTxn(mut leased) => {
                leased.ttl = exact_ttl.unwrap_or(leased.ttl);
                Response::LeasedTxn(store.leased_txn(leased, leases.start_ms, work_limit)?)
            }
            Operation::LeaseRevoke(lease) => Response::LeaseRevoke(store.revoke_lease(lease.id)?),
            Operation::Expire(expiry) => {
                store.expire(term.value(), &expiry)?;
                DONE
            }

            Operation::CreateTopic(create) => {
                Response::CreateTopic(topics.create(&create, caller())?)
            }
            Operation::UpdateTopic(update) => {
                Response::UpdateTopic(topics.update(&update, caller())?)
            }
            Operation::DeleteTopic(delete) => {
                Response::DeleteTopic(topics.delete(&delete, caller())?)
            }
            Operation::Append(append) => Response::Append(topics.append(&append, proposal)?),
            Operation::Take(take) => Response::Take(topics.take(&take, proposal, reply_mode)?),
            Operation::TakeWait(take) => {
                Response::TakeWait(topics.take(&take, proposal, reply_mode)?)
            }
            Operation::Ack(ack) => Response::Ack(topics.ack(&ack)?),
            Operation::AckAndTake(both) => {
                let done =
                    topics.ack_and_take(&both.deliveries, &both.take, proposal, reply_mode)?;
                Response::AckAndTake(done)
            }
            Operation::Extend(extend) => Response::Extend(topics.extend(&extend, proposal)?),
            Operation::Nack(nack) => Response::Nack(topics.nack(&nack, proposal)?),
            Operation::Redrive(redrive) => Response::Redrive(topics.redrive(&redrive, proposal)?),
            Operation::Purge(purge) => Response::Purge(topics.purge(&purge)?),
            Operation::Transact(request) => Response::Transact(self.transact(request, execution)?),
            Operation::Redeliver(due) => done(|| topics.redeliver(&due.deliveries, proposal)),
            Operation::Tick(_) => done(|| topics.tick(proposal)),

            Operation::Auth(command) => {
                self.change_users(&command).map_err(Error::Auth)?;
                DONE
            }
            Operation::Publish(member) => self.publish(member),

            Operation::RaiseAlarm(alarm) => {
                self.change_alarms(|alarms| alarms.raise(alarm.member, Cause::of(alarm)))
            }
            Operation::ClearAlarm(alarm) => self.change_alarms(|alarms| alarms.clear(alarm.member)),
            Operation::ActivateAlarm(alarm) => {
                self.change_alarms(|alarms| alarms.activate(alarm.member))
            }
            Operation::DeactivateAlarm(alarm) => {
                self.change_alarms(|alarms| alarms.deactivate(alarm.member))
            }
            Operation::PauseWrites(pause) => self.pause_writes(pause.growth_max),

            Operation::BackupSettings(settings) => {
                self.change_backups(|backups| backups.set_settings(settings))
            }
            Operation::BackupProgress(progress) => {
                self.change_backups(|backups| backups.set_progress(term, &progress))
            }
            Operation::BumpRevision(bump) => self.bump_revision(bump),

            // `ServerState` has handled these, because their state is not part of the data.
            Operation::TrimSessions(_) => DONE,
        };
        Ok(response)
    }

    /// Applies a transaction over keys and topics. If either part fails, neither has an effect.
    fn transact(
        &mut self,
        mut request: TransactRequest,
        execution: Execution,
    ) -> Result<TransactResponse, Error> {
        let Execution { pairs_max, work_limit, proposal, leases, .. } = execution;
        let Self { store, topics, .. } = self;

        // Without operations on keys, the empty transaction succeeds and reports the revision.
        let txn = request.txn.take().unwrap_or_default();
        let mut response = TxnResponse::default();
        let change_keys = || -> Result<bool, Error> {
            response = store.txn_with_leases(&txn, pairs_max, work_limit, leases)?;
            Ok(response.succeeded)
        };

        let appends = topics.transact(&request, proposal, change_keys)?;
        Ok(TransactResponse { txn: Some(response), appends })
    }

    /// Replaces the published attributes of a member.
    fn publish(&self, member: Publish) -> Response {
        let mut attributes = self.attributes.write().unwrap_or_else(PoisonError::into_inner);
        attributes.insert(member.id, member);
        DONE
    }

    /// Reports the request for a pause. The replicated state does not change.
    fn pause_writes(&mut self, growth_max: u64) -> Response {
        let earlier = self.changes.pause.unwrap_or(u64::MAX);
        self.changes.pause = Some(earlier.min(growth_max));
        DONE
    }

    fn change_backups(&mut self, change: impl FnOnce(&mut Backups)) -> Response {
        change(&mut self.backups);
        self.changes.backups = true;
        DONE
    }

    /// Raises the numbers of a restored or forced cluster, once.
    fn bump_revision(&mut self, bump: BumpRevision) -> Response {
        let is_due = if bump.is_forced {
            // A restored state waits for its own bump, whose floor also covers the archives.
            !self.awaits_bump
        } else {
            // Each restored member proposes a bump, and the first one wins.
            self.awaits_bump
        };

        if is_due {
            self.awaits_bump = false;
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
        let is_login = matches!(command, quorate_auth::Command::Authenticate { .. });
        self.auth.apply(command)?;

        // Logins are frequent and remove no rights, so they must not wake every open stream.
        if !is_login {
            self.changes.auth = true;
        }
        Ok(())
    }
}

/// Applies an increment by the rule of the release that has proposed it.
fn increment(
    store: &mut Store,
    mut increment: Increment,
    execution: Execution,
) -> Result<IncrementResponse, quorate_store::Error> {
    let start_ms = execution.leases.start_ms;
    let Some(ttl) = execution.exact_ttl else {
        return store.increment(increment, start_ms, TtlTarget::NewKey);
    };

    increment.request.ttl = ttl;
    store.increment(increment, start_ms, TtlTarget::KeyWithoutLease)
}

/// Runs an operation that cannot fail and returns no data.
fn done(operation: impl FnOnce()) -> Response {
    operation();
    DONE
}

impl RawStateMachine for ServerState {
    type Reply = Reply;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Reply>) {
        assert!(!self.store().status().is_discarded, "a discarded state applies nothing");

        for command in commands {
            let applied = self.try_apply(command);
            if self.failure.is_some() {
                return;
            }

            // Other members may know the entry, so skipping it would make the states diverge.
            let Ok(reply) = applied else {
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
        entry::is_short(command, self.store(), self.topics())
    }

    fn maintain(&mut self) -> bool {
        self.data.store.free_compacted()
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.snapshot_after(0)
    }

    /// Never reports a full state, because only the running member knows its capacity.
    fn resource_status(&self) -> ResourceStatus {
        ResourceStatus {
            is_full: false,
            retains_too_much: is_backlog_full(self.store().flush_backlog()),
            wants_checkpoint: self.store().wants_flush(),
        }
    }

    fn values(&mut self) -> Option<&mut dyn ValueStore> {
        Some(self)
    }

    fn failure(&self) -> Option<Failure> {
        self.failure.clone()
    }

    /// Captures the store's revisions as chain 0, the contents of the messages as chain 1, the
    /// large values as value files, and everything else as the head.
    fn checkpoint(&mut self, stored: &[u64]) -> Checkpoint {
        let end_of = |chain: usize| stored.get(chain).copied().unwrap_or(0);
        let stored_revision = end_of(0).cast_signed();
        let store = self.data.store.checkpoint(stored_revision);
        let values = Some(self.data.store.flush(&store));

        // The head has the leases and the compacted revision, which change without a new revision.
        let store_head = store.head();
        let history = snapshot::chains::store(store, stored_revision);

        let topics = Arc::new(self.topics().snapshot());
        let messages = snapshot::chains::messages(&topics, end_of(1));

        let head = self.capture(topics, Contents::InChain, Keys::encoded(store_head));
        Checkpoint { head, chains: vec![Some(history), messages], values }
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.restore_checkpoint(Vec::new(), Vec::new(), from)
    }

    fn restore_checkpoint(
        &mut self,
        chains: Vec<Vec<DeltaReader>>,
        values: Vec<ValueFile>,
        head: &mut dyn Read,
    ) -> io::Result<()> {
        let is_durable = !values.is_empty();
        self.restore_files(Files { chains, values, is_durable }, head)
    }

    /// Keeps the users, so that callers are still checked.
    fn discard(&mut self) -> bool {
        self.data.store.discard();
        self.data.topics.discard();
        self.sessions = SessionTable::new(Limits::STANDARD);
        true
    }

    fn digest(&self) -> u64 {
        let without_sessions = self.store().state_hash()
            ^ self.topics().state_hash()
            ^ self.times.digest()
            ^ u64::from(self.awaits_bump())
            ^ self.alarms().digest()
            ^ self.auth().view().state_hash();
        self.sessions.digest(without_sessions)
    }
}

impl ValueStore for ServerState {
    fn adopt(&mut self, files: Vec<ValueFile>, spares: Vec<ValueFile>) {
        // The replica has either written these files for this store, or restored it from them.
        self.data.store.adopt(files, spares).expect("the files of a checkpoint have no gap");
    }

    fn set_sole_member(&mut self, is_sole_member: bool) {
        self.data.store.set_sole_member(is_sole_member);
    }

    fn search_copies(&mut self, copies: LocalCopies<'_>) {
        // After a failure, the values stay lost, which the next checkpoint reports.
        self.recover_in(SearchScope::DamagedFiles, copies.files, copies.commands).ok();
    }

    fn load_values(&mut self, command: &Bytes) -> io::Result<()> {
        // Apply handles an entry that cannot be decoded.
        let Ok(entry) = Entry::decode(command) else { return Ok(()) };
        let reader = self.store().reader();
        let Some(write) = entry.write().filter(|write| reader.may_read_files(*write)) else {
            return Ok(());
        };

        // Only a session makes the reply a part of the state. Without peers, its size is enough.
        let needs_reply = entry.session.is_some() && !self.store().is_sole_member();
        let reply_mode = if needs_reply { ReplyMode::Reply } else { ReplyMode::NoReply };
        let loaded = reader.prefetch(write, reply_mode, entry.work_limit());
        loaded.map_err(|_| io::Error::other(NEEDS_LOST_VALUE))
    }
}
