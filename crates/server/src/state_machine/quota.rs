//! A member's quota, and the state machine that measures its usage (`docs/operating/quota.md`).
//!
//! **Invariant:** the limit and the usage are local, so they never influence apply. They only
//! decide which commands this member proposes.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quorate_replica::sessions::{SessionError, Sessions};
use quorate_replica::{Checkpoint, Command, SegmentReader, StateMachine, WriteSnapshot};
use tokio::sync::{Mutex, Notify, watch};
use tokio::task::{AbortHandle, JoinHandle};

use super::alarms::{Alarms, QuotaCommand};
use super::{Reply, ServerState, caller, guard};
use crate::limits::reservations::Reservations;

/// The usage of an empty state. It is not 0, because tools divide by it.
const EMPTY_BYTES: u64 = 4096;

/// The divisor of the quota that yields the share of the sessions.
const SESSIONS_DIVISOR: u64 = 4;

/// The memory that sessions may use under any quota, so that retries stay safe.
const SESSION_BYTES_MIN: u64 = 16 << 20;

/// The divisor of the quota that yields the limit on the growth of pending proposals.
const PENDING_DIVISOR: u64 = 32;

/// The approximate memory of a pair in a reply. Its key and value are shared with the store.
const PAIR_BYTES: u64 = 128;

/// The quota of this member, with its latest usage and the cluster's alarms.
#[derive(Debug)]
pub(crate) struct Quota {
    limit: u64,
    used: AtomicU64,
    session_bytes: AtomicU64,
    alarms: watch::Receiver<Alarms>,
    /// The bytes that pending proposals may add.
    pub(crate) growth: Reservations,
    /// The pairs that pending transactions may return. Apply builds many replies at once.
    pub(crate) reply_pairs: Reservations,
    /// The signal that an alarm or a trim of the sessions is due.
    pub(crate) exceeded: Notify,
    /// The running and the recently finished backups. The lock is held while their memory is freed.
    pub(crate) backups: Mutex<Vec<BackupTasks>>,
}

/// The tasks of one backup, which retains all versions that were readable at its start.
#[derive(Debug)]
pub(crate) struct BackupTasks {
    /// The compacted revision at the start.
    pub(crate) compacted: i64,
    /// The task that sends the chunks. Aborting it also ends `writer`.
    pub(crate) sender: AbortHandle,
    /// The thread that retains the versions.
    pub(crate) writer: JoinHandle<()>,
}

impl Quota {
    /// Returns the quota in bytes.
    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    /// Returns the estimated memory of the state in bytes.
    pub(crate) fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.limit < self.used()
    }

    pub(crate) fn alarms(&self) -> Alarms {
        self.alarms.borrow().clone()
    }

    pub(crate) fn has_alarm(&self) -> bool {
        !self.alarms.borrow().is_empty()
    }

    /// Returns the command that trims the sessions, if they exceed their share.
    pub(crate) fn trim(&self) -> Option<QuotaCommand> {
        let share = SESSION_BYTES_MIN.max(self.limit / SESSIONS_DIVISOR);
        let is_due = share < self.session_bytes.load(Ordering::Relaxed);
        is_due.then_some(QuotaCommand::TrimSessions { bytes_max: share - share / 16 })
    }

    fn record(&self, data: u64, sessions: u64) {
        // Clients cannot delete sessions, so sessions alone must never sustain an alarm.
        let used = EMPTY_BYTES + data + sessions.min(self.limit / SESSIONS_DIVISOR);
        self.used.store(used, Ordering::Relaxed);
        self.session_bytes.store(sessions, Ordering::Relaxed);
        if (self.is_exceeded() && !self.has_alarm()) || self.trim().is_some() {
            self.exceeded.notify_one();
        }
    }
}

/// The state machine of a running member. It adds the quota to the state and its sessions.
#[derive(Debug)]
pub(crate) struct MeasuredState {
    sessions: Sessions<ServerState>,
    quota: Arc<Quota>,
}

impl MeasuredState {
    pub(crate) fn new(state: ServerState, limit: u64) -> (Self, Arc<Quota>) {
        let quota = Arc::new(Quota {
            limit,
            used: EMPTY_BYTES.into(),
            session_bytes: 0.into(),
            alarms: state.alarms.subscribe(),
            growth: Reservations::new(limit / PENDING_DIVISOR),
            reply_pairs: Reservations::new(limit / PAIR_BYTES),
            exceeded: Notify::new(),
            backups: Mutex::default(),
        });
        (Self { sessions: Sessions::new(state), quota: quota.clone() }, quota)
    }

    pub(crate) fn machine(&self) -> &ServerState {
        self.sessions.machine()
    }

    fn measure(&self) {
        let ServerState { store, topics, auth, .. } = self.machine();
        self.quota.record(store.usage() + topics.usage() + auth.usage(), self.sessions.usage());
    }
}

impl StateMachine for MeasuredState {
    type Reply = Result<Reply, SessionError>;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Self::Reply>) {
        let decode = |command: &Command| QuotaCommand::decode(&command.body);
        for batch in commands.split_inclusive(|command| decode(command).is_some()) {
            guard::apply(&mut self.sessions, batch, replies);
            if let Some(QuotaCommand::TrimSessions { bytes_max }) = batch.last().and_then(decode) {
                self.sessions.trim(bytes_max);
            }
        }
    }

    fn is_short(&self, command: &Bytes) -> bool {
        if caller::has_envelope(command) {
            return caller::open(command).is_none_or(|(_, rest)| self.sessions.is_short(&rest));
        }
        self.sessions.is_short(command)
    }

    /// Also updates the usage. This happens before the replies release their reservations.
    fn maintain(&mut self) -> bool {
        let has_more = self.sessions.maintain();
        self.measure();
        // A physical compaction waits for this signal, and its client expects the new usage.
        let is_freeing = &self.machine().is_freeing;
        is_freeing.send_if_modified(|known| std::mem::replace(known, has_more) != has_more);
        has_more
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.sessions.snapshot()
    }

    fn checkpoint(&mut self, stored: u64) -> Checkpoint {
        self.sessions.checkpoint(stored)
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.restore_checkpoint(Vec::new(), from)
    }

    fn restore_checkpoint(
        &mut self,
        segments: Vec<SegmentReader>,
        head: &mut dyn Read,
    ) -> io::Result<()> {
        self.sessions.restore_checkpoint(segments, head)?;
        self.measure();
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.sessions.digest()
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{
        CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    };
    use quorate_proto::v1::{AppendRequest, CreateTopicRequest, DeleteTopicRequest, TakeRequest};
    use quorate_queue::{Command as Queue, Topics};
    use quorate_raft::{Index, Term};
    use quorate_replica::ReplyMode;
    use quorate_replica::sessions::{ClientId, RequestHeader};
    use quorate_store::{Command as Keys, Store};

    use super::super::content::{self, Source};
    use super::*;

    const RAISE: QuotaCommand = QuotaCommand::Raise { member: 1, quota: 1 };

    fn machine(limit: u64) -> MeasuredState {
        MeasuredState::new(ServerState::new(Store::new(), Topics::new(), Arc::default()), limit).0
    }

    /// Applies one batch, and returns whether each command was rejected for lack of space.
    fn apply(machine: &mut MeasuredState, bodies: &[Bytes]) -> Vec<bool> {
        let (index, term, reply_mode) = (Index::new(1), Term::new(1), ReplyMode::Reply);
        let commands = bodies.iter().cloned().map(|body| Command { index, term, body, reply_mode });
        let mut replies = Vec::new();
        machine.apply(&commands.collect::<Vec<_>>(), &mut replies);
        while machine.maintain() {}
        replies.into_iter().map(|reply| matches!(reply.unwrap(), Reply::NoSpace)).collect()
    }

    fn put(lease: i64) -> Bytes {
        Keys::Put(PutRequest { key: "k".into(), lease, ..Default::default() }).encode()
    }

    fn put_once(key: u128) -> Bytes {
        RequestHeader::of_key(ClientId::new(key)).encode(&put(0))
    }

    fn restored(original: &MeasuredState) -> MeasuredState {
        let (mut bytes, mut copy) = (Vec::new(), machine(original.quota.limit));
        original.snapshot()(&mut bytes).unwrap();
        copy.restore(&mut &bytes[..]).unwrap();
        copy
    }

    #[test]
    fn only_an_alarm_rejects_and_retries_keep_their_replies() {
        let mut machine = machine(1);
        let batch = [put_once(1), RAISE.encode(), put_once(1), put_once(2), put(0)];
        assert_eq!(apply(&mut machine, &batch), [false, false, false, true, true]);
        let batch = [put(0), QuotaCommand::Clear { member: 1 }.encode(), put_once(2), put(0)];
        assert_eq!(apply(&mut restored(&machine), &batch), [true, false, true, false]);
    }

    #[test]
    fn alarms_are_in_the_digest_but_not_in_a_backup() {
        let mut machine = machine(1);
        let before = machine.digest();
        apply(&mut machine, &[RAISE.encode()]);
        assert_ne!(machine.digest(), before);
        let mut bytes = Vec::new();
        machine.machine().content().write_to(&mut bytes).unwrap();
        assert!(content::read(&mut &bytes[..], Source::Backup).unwrap().alarms.is_empty());
    }

    #[test]
    fn a_trim_takes_effect_at_its_position_in_a_batch() {
        let mut machine = machine(1 << 20);
        let trim = QuotaCommand::TrimSessions { bytes_max: 0 }.encode();
        let session = RequestHeader { sequence: 1, ..RequestHeader::of_key(ClientId::new(9)) };
        apply(&mut machine, &[session.encode(&put(0)), put_once(1), trim, put_once(2)]);
        assert_eq!((machine.sessions.sessions(), machine.sessions.keys()), (0, 1));
        assert_eq!(restored(&machine).digest(), machine.digest());
    }

    #[test]
    fn the_usage_survives_a_restore_and_returns_to_empty() {
        let (mut machine, topic) = (machine(1 << 20), || "t".to_owned());
        let messages = vec![Bytes::from(vec![0; 100_000]); 2];
        for command in [
            Keys::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 9 }).encode(),
            put(7),
            put(0),
            put(7),
            Queue::CreateTopic(CreateTopicRequest { topic: topic() }).encode(),
            Queue::Append(AppendRequest { topic: topic(), messages }).encode(),
        ] {
            let before = machine.quota.used();
            apply(&mut machine, &[command]);
            assert!(before < machine.quota.used());
        }
        let full = machine.quota.used();
        let take = TakeRequest { topic: topic(), max: 1, ack_within_ms: 1 };
        apply(&mut machine, &[Queue::Take(take).encode()]);
        assert_eq!((machine.quota.used(), restored(&machine).quota.used()), (full, full));
        let removals = [
            Keys::LeaseRevoke(LeaseRevokeRequest { id: 7 }).encode(),
            Keys::Compact(CompactionRequest { revision: 5, physical: false }).encode(),
            Queue::DeleteTopic(DeleteTopicRequest { topic: topic() }).encode(),
        ];
        apply(&mut machine, &removals);
        assert_eq!(machine.quota.used(), EMPTY_BYTES);
    }
}
