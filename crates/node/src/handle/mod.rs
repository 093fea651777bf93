//! The public handles of a node.

pub(crate) mod backup_file;
pub(crate) mod client;
#[cfg(feature = "testing")]
pub(crate) mod failover;
pub(crate) mod lifeline;
mod proposal;
#[cfg(feature = "prometheus")]
pub(crate) mod series;
pub(crate) mod sessions;
pub(crate) mod typed;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;
use std::ops::Range;
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_log::{Block, ReadError};
use quorate_raft::{EntryId, Index, Membership, NodeId};
use quorate_replica::{
    Availability, ConnectionClass, Deltas, HistoryId, Impairment, Members, RawStateMachine,
    Upgrade, Version, WriteSnapshot,
};
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use self::backup_file::BackupError;
use self::lifeline::Lifeline;
use self::proposal::{Proposal, Proposals};
#[cfg(doc)]
use crate::NodeBuilder;
use crate::config::NodeConfig;
use crate::driver::inbox::{Event, Inbox};
use crate::driver::outbox::Outbox;
use crate::driver::replies::{Query, Reader, Replied, new_query};
use crate::driver::timeline::Stages;
use crate::driver::{self, Machine};
use crate::error::{Error, Halted, LeadershipTransferError, StartError};
use crate::ids::member_number;
use crate::membership::MemberMetadata;
use crate::membership::change::{Change, ChangeError, ChangeErrorKind, ChangeReply};
use crate::metrics::{Attempt, NodeMetrics, PeerMetrics, READ_SLOW};
use crate::settings::{COMMAND_BYTES_MAX, peer_url};
use crate::status::{Leadership, NodeDetail, NodeStatus, SharedStatus};
use crate::storage::Storage;
use crate::transport::calls::{self, CallError, PeerCall};
use crate::transport::members_page;
use crate::transport::{LocalIdentity, Peers, SharedPeers, members};

/// The retry interval of a membership change while no leader can start it.
const CHANGE_PAUSE: Duration = Duration::from_millis(100);

/// An entry of the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberInfo {
    /// The member id.
    pub id: u64,
    /// The peer URLs, with the scheme `http`, `https`, `unix` or `unixs`.
    pub urls: Vec<String>,
    /// True for a voter, false for a learner.
    pub is_voter: bool,
    /// True for a learner that becomes a voter as soon as it has caught up.
    pub awaits_promotion: bool,
}

/// A running member whose commands are bytes. The server uses it, and [`crate::Node`] wraps it.
///
/// Clones are handles to the same node. Dropping the last handle shuts the node down cleanly.
pub struct RawNode<M: RawStateMachine> {
    inner: Arc<Inner>,
    machine: PhantomData<fn() -> M>,
}

impl<M: RawStateMachine> RawNode<M> {
    /// Returns a handle to a member whose state machine has the type `M`.
    pub(crate) const fn new(inner: Arc<Inner>) -> Self {
        Self { inner, machine: PhantomData }
    }
}

// A derived implementation would require `M: Clone`.
impl<M: RawStateMachine> Clone for RawNode<M> {
    fn clone(&self) -> Self {
        Self::new(self.inner.clone())
    }
}

impl<M: RawStateMachine> fmt::Debug for RawNode<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RawNode")
            .field("status", &self.inner.status.read())
            .field("halted", &*self.inner.halted.borrow())
            .finish()
    }
}

/// The state that the handles of a node share. Dropping it stops the node.
pub(crate) struct Inner {
    _lifeline: Lifeline,
    inbox: Arc<Inbox>,
    status: Arc<SharedStatus>,
    metrics: Arc<NodeMetrics>,
    peers: SharedPeers,
    halted: watch::Receiver<Option<Halted>>,
    leadership: watch::Receiver<Leadership>,
    availability: watch::Receiver<Availability>,
    applied_index: watch::Receiver<u64>,
    /// True once the state is known to include everything that this member had applied before its
    /// restart.
    has_caught_up: AtomicBool,
    /// The lock that a backup holds from its capture until its file is complete.
    backup_turn: Arc<Mutex<()>>,
    local: LocalIdentity,
}

impl Inner {
    /// Opens the log and starts the member. Dropping the future stops it again.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, the log cannot be opened, or a thread cannot be
    /// started.
    pub(crate) async fn start(
        config: NodeConfig,
        machine: Machine,
        on_damage: driver::OnDamage,
    ) -> Result<Arc<Self>, StartError> {
        config.check()?;

        let inbox = Arc::new(Inbox::new());
        let status = Arc::new(SharedStatus::default());
        let metrics = Arc::new(NodeMetrics::default());
        let peers = SharedPeers::new(Peers::new(config.names.clone()));

        let shared = driver::Shared {
            inbox: inbox.clone(),
            outbox: Outbox::start(inbox.clone()),
            status: status.clone(),
            metrics: metrics.clone(),
            peers: peers.clone(),
            leadership: watch::Sender::default(),
            availability: watch::Sender::default(),
            applied_index: watch::Sender::default(),
        };

        // The handles keep only receivers, so that these channels close when the driver exits.
        let leadership = shared.leadership.subscribe();
        let availability = shared.availability.subscribe();
        let applied_index = shared.applied_index.subscribe();
        let (halted_sender, halted) = watch::channel(None);

        let lifeline = Lifeline::new(&config, inbox.clone(), halted.clone());
        let launch = driver::Launch { config, machine, shared, on_damage };
        let local = driver::start(launch, halted_sender).await?;

        let inner = Self {
            _lifeline: lifeline,
            inbox,
            status,
            metrics,
            peers,
            halted,
            leadership,
            availability,
            applied_index,
            has_caught_up: AtomicBool::new(false),
            backup_turn: Arc::default(),
            local,
        };
        Ok(Arc::new(inner))
    }
}

impl<M> RawNode<M>
where
    M: RawStateMachine<Reply: Send + 'static> + Send + 'static,
{
    /// Replicates and applies a command, and returns the state machine's reply. Any member accepts
    /// commands. On success, the command is synced on a majority and applied on this member.
    ///
    /// Concurrent proposals are batched. The call waits indefinitely while there is no leader, so
    /// wrap it in a timeout.
    ///
    /// Dropping the future abandons the command, which is then neither sent nor sent again. If it
    /// was already sent to a leader, it may still be applied.
    ///
    /// # Errors
    /// A rejected command is never applied. After [`Error::Stopped`] or [`Error::Unknown`], the
    /// outcome is unknown.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<M::Reply, Error> {
        let command = check_size(command.into())?;
        self.submit(command.into()).await.map(downcast)
    }

    /// Like [`Self::propose`], but in a session that this member's calls share.
    pub(crate) async fn propose_shared(
        &self,
        command: Vec<u8>,
    ) -> Result<Replied<M::Reply>, Error> {
        check_length(command.len())?;

        let replied = self.submit(quorate_replica::Proposal::InSharedSession(command)).await?;
        Ok(Replied { is_retry: replied.is_retry, reply: downcast(replied) })
    }

    async fn submit(&self, command: quorate_replica::Proposal) -> Result<Replied, Error> {
        let attempt = Attempt::new(&self.inner.metrics.proposals_failed);

        let (waiter, reply) = oneshot::channel();
        let ticket = self.inner.inbox.propose(command, waiter);
        attempt.end(Proposal::new(&self.inner.inbox, ticket, reply).await)
    }

    /// Like [`Self::propose`], for commands that are applied in their order. A rejection applies to
    /// all of them. After an unknown outcome, the first ones may be applied without the others.
    pub(crate) async fn propose_all(&self, commands: Vec<Bytes>) -> Result<Vec<M::Reply>, Error> {
        let commands = commands.into_iter().map(check_size).collect::<Result<_, _>>()?;
        let attempt = Attempt::new(&self.inner.metrics.proposals_failed);

        let replies = Proposals::send(&self.inner.inbox, commands)?.replies().await;
        Ok(attempt.end(replies)?.into_iter().map(downcast).collect())
    }

    /// Like [`Self::propose`], but calls `report` when the call ends or its future is dropped.
    ///
    /// Once `cancelled` completes, the command is abandoned. If it is applied anyway, the call
    /// still returns its reply, so that the caller can undo the command. If it is not applied, the
    /// call may never end.
    ///
    /// # Errors
    /// As [`Self::propose`].
    pub async fn propose_timed(
        &self,
        command: Bytes,
        cancelled: impl Future<Output = ()>,
        report: impl FnMut(Stages),
    ) -> Result<M::Reply, Error> {
        let command = check_size(command)?;
        let attempt = Attempt::new(&self.inner.metrics.proposals_failed);

        // The stopwatch calls `report` when it is dropped, so it lives until this call ends.
        let (waiter, reply) = oneshot::channel();
        let (ticket, _stopwatch) =
            self.inner.inbox.propose_timed(command.into(), waiter, report).unzip();
        let mut proposal = Proposal::new(&self.inner.inbox, ticket, reply);

        // The reply is polled first, because an answered command need not be abandoned.
        tokio::select! {
            biased;
            reply = &mut proposal => return attempt.end(reply).map(downcast),
            () = cancelled => proposal.abandon(),
        }

        // Keep waiting for the reply, because a leader may already have the abandoned command.
        attempt.end(proposal.await).map(downcast)
    }

    /// Runs a linearizable read on the state machine (§8, thesis 6.4). The state reflects every
    /// command that any member answered before this call. Reads write nothing to the log, and
    /// concurrent reads share one round of messages.
    ///
    /// `query` runs between commands. A panic in it propagates to the caller.
    ///
    /// The call waits while there is no leader, so wrap it in a timeout.
    ///
    /// # Errors
    /// Fails if too many reads are waiting, or if the node stops.
    pub async fn read<T, F>(&self, query: F) -> Result<T, Error>
    where
        T: Send + 'static,
        F: FnOnce(&M) -> T + Send + 'static,
    {
        self.query(query, |inbox, query| inbox.read(Reader::Query(query))).await
    }

    /// Runs a short query on the driver thread, without any message. After a restart, the state may
    /// be older than before, until the log is replayed.
    ///
    /// # Errors
    /// Fails if too many reads are waiting, or if the node stops.
    pub async fn stale_read<T, F>(&self, query: F) -> Result<T, Error>
    where
        T: Send + 'static,
        F: FnOnce(&M) -> T + Send + 'static,
    {
        self.query(query, |inbox, query| inbox.push(Event::ShortQuery(query))).await
    }

    /// Like [`Self::read`], but the state may be stale. It is never older than any state that this
    /// member has had, also before a restart.
    pub(crate) async fn monotonic_read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.catch_up_once().await?;
        self.query(query, |inbox, query| inbox.push(Event::StaleQuery(query))).await
    }

    /// Waits for one read index after each start. The member does not know how far it had applied
    /// before a crash, but the read index is at least that high.
    pub(crate) async fn catch_up_once(&self) -> Result<(), Error> {
        if !self.inner.has_caught_up.load(Ordering::Acquire) {
            self.linearize_within(Duration::MAX).await?;
            self.inner.has_caught_up.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Requests the read index that [`Self::catch_up_once`] needs. Without this call, the first
    /// stale read might come only after the member has lost its leader.
    pub(crate) fn begin_catching_up(&self) {
        let (waiter, _) = oneshot::channel();
        self.inner.inbox.read(Reader::Confirm(waiter));
    }

    /// Returns a channel that changes with each later applied entry. It closes when the node stops.
    pub(crate) fn applied_changes(&self) -> watch::Receiver<u64> {
        let mut changes = self.inner.applied_index.clone();
        changes.mark_unchanged();
        changes
    }

    /// Stops the node without a last checkpoint.
    #[cfg(feature = "testing")]
    pub(crate) async fn crash(&self) -> Halted {
        self.inner.inbox.push(Event::Crash);
        self.stopped().await
    }

    /// Runs `query` between two commands. `submit` determines on which thread the query runs, and
    /// whether the state may be stale.
    async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> T + Send + 'static,
        submit: impl FnOnce(&Inbox, Box<dyn Query>),
    ) -> Result<T, Error> {
        let (query, outcome) = new_query(|machine: &Machine| query(machine.downcast()));
        submit(&self.inner.inbox, query);

        match outcome.await {
            Ok(Ok(result)) => result,
            Ok(Err(panic)) => resume_unwind(panic),
            Err(_) => Err(Error::Stopped),
        }
    }

    /// Waits until this member has applied every command that any member answered before this call.
    /// A subsequent read is linearizable (thesis 6.4). Use this if other threads can read the state
    /// directly. The call waits while there is no leader.
    ///
    /// # Errors
    /// Fails if too many reads are waiting, or if the node stops.
    pub async fn linearize(&self) -> Result<(), Error> {
        self.linearize_timed(None, drop).await
    }

    /// Like [`Self::linearize`], but may miss commands that were answered within the last
    /// `staleness`. Most calls send no message: regardless of load, the member contacts the leader
    /// about once per `staleness`.
    ///
    /// # Errors
    /// Fails if too many reads are waiting, or if the node stops.
    pub async fn linearize_within(&self, staleness: Duration) -> Result<(), Error> {
        self.linearize_timed(Some(staleness), drop).await
    }

    /// Like [`Self::linearize`], or [`Self::linearize_within`] with a `staleness`. Calls `report`
    /// when the call ends or its future is dropped.
    ///
    /// # Errors
    /// As [`Self::linearize`].
    pub async fn linearize_timed(
        &self,
        staleness: Option<Duration>,
        mut report: impl FnMut(Stages),
    ) -> Result<(), Error> {
        let attempt = Attempt::new(&self.inner.metrics.reads_failed);

        let (waiter, confirmed) = oneshot::channel();

        // The stopwatch calls the closure when it is dropped, so it lives until this call ends.
        let _stopwatch = self.inner.inbox.read_timed(staleness, waiter, |stages| {
            if READ_SLOW < stages.leader {
                self.inner.metrics.reads_slow.increment();
            }
            report(stages);
        });

        // The channel closes without an answer if the driver has stopped.
        let result = confirmed.await.unwrap_or(Err(Error::Stopped));
        attempt.end(result)
    }

    /// Transfers the leadership to the voter `to`, or else to the voter that can take over soonest
    /// (thesis 3.10). Proposals wait during the transfer and are not lost. Returns the new leader
    /// once it is elected.
    ///
    /// A [priority](NodeBuilder::leader_priority) may soon move the leadership again. To prevent
    /// that, use [`Self::move_leadership`].
    ///
    /// # Errors
    /// Fails if this member is not the leader, or if the target is not elected within an election
    /// timeout.
    pub async fn transfer_leadership(
        &self,
        to: Option<u64>,
    ) -> Result<u64, LeadershipTransferError> {
        self.transfer(to, None).await
    }

    /// Works like [`Self::transfer_leadership`], and suspends the leader priorities of all members
    /// for `suspension`. The new suspension replaces any earlier one, so a duration of zero ends a
    /// suspension. If `to` is this leader, only the suspension changes.
    ///
    /// # Errors
    /// Fails like [`Self::transfer_leadership`]. A rejected transfer suspends nothing.
    pub async fn move_leadership(
        &self,
        to: Option<u64>,
        suspension: Duration,
    ) -> Result<u64, LeadershipTransferError> {
        self.transfer(to, Some(suspension)).await
    }

    async fn transfer(
        &self,
        to: Option<u64>,
        suspension: Option<Duration>,
    ) -> Result<u64, LeadershipTransferError> {
        let to = to.map(NodeId::new);
        let event = |waiter| Event::TransferLeadership(to, suspension, waiter);
        self.inner.inbox.ask(event).await.unwrap_or(Err(LeadershipTransferError::Stopped))
    }

    /// Returns this member's [leader priority](NodeBuilder::leader_priority).
    #[must_use]
    pub fn leader_priority(&self) -> u32 {
        self.inner.status.priorities().priority
    }

    /// Returns whether this member knows of any leader priority above 0. A leader knows the
    /// priorities of all running voters.
    #[must_use]
    pub fn has_leader_priorities(&self) -> bool {
        self.inner.status.priorities().is_used
    }

    /// Returns the remaining time for which [`Self::move_leadership`] has suspended the priorities.
    #[must_use]
    pub fn priorities_suspended_for(&self) -> Option<Duration> {
        let until = self.inner.status.priorities().suspended_until?;
        let remaining = until.saturating_duration_since(tokio::time::Instant::now());
        (!remaining.is_zero()).then_some(remaining)
    }

    /// Returns whether this member closed its listeners, as
    /// [`crate::config::NodeSettings::listens_without_peers`] allows.
    #[must_use]
    pub fn has_closed_listeners(&self) -> bool {
        self.inner.peers.has_closed_listeners.load(Ordering::Relaxed)
    }

    /// Returns the membership as this member knows it.
    ///
    /// # Errors
    /// Fails if the node stops.
    pub async fn membership(&self) -> Result<Membership, Error> {
        let current = self.current_members().await?.membership;
        let mut membership = Membership {
            incoming: member_numbers(current.incoming),
            outgoing: member_numbers(current.outgoing),
            learners: member_numbers(current.learners),
            learners_next: member_numbers(current.learners_next),
        };

        // A voter that replaces its data directory is temporarily also a learner. List it only as a
        // voter.
        membership.learners.retain(|id| !membership.incoming.contains(id));
        Ok(membership)
    }

    /// Returns the members as this member knows them, including a change in progress.
    ///
    /// # Errors
    /// Fails if the node stops.
    pub async fn members(&self) -> Result<Vec<MemberInfo>, Error> {
        let members = self.current_members().await?;

        let mut by_number: BTreeMap<u64, MemberInfo> = BTreeMap::new();
        for id in members.membership.members() {
            let number = id.value();
            let metadata = MemberMetadata::of(&members, id).unwrap_or_default();

            // A member appears twice while its data directory is being replaced. It is a voter if
            // either of its ids is one.
            let is_listed_as_voter = by_number.get(&number).is_some_and(|info| info.is_voter);
            let is_voter = is_listed_as_voter || members.membership.is_voter(id);

            let awaits_promotion = metadata.auto_promote && !is_voter;
            let info = MemberInfo { id: number, urls: metadata.urls, is_voter, awaits_promotion };
            by_number.insert(number, info);
        }

        Ok(by_number.into_values().collect())
    }

    /// Returns true if the cluster began with a restore or an import, and was not forced since.
    ///
    /// # Errors
    /// Fails if the node stops.
    pub async fn continues_restore(&self) -> Result<bool, Error> {
        Ok(self.current_members().await?.continues_restore())
    }

    /// Returns the number of members that the cluster has removed, as this member knows them.
    ///
    /// # Errors
    /// Fails if the node stops.
    pub async fn removed_count(&self) -> Result<usize, Error> {
        Ok(self.current_members().await?.removed.len())
    }

    async fn current_members(&self) -> Result<Members, Error> {
        let view = self.inner.inbox.ask(Event::Members).await.map_err(|_| Error::Stopped)?;
        Ok(view.current)
    }

    /// Changes the membership of the running cluster (§6, thesis 4). A follower forwards the
    /// request to the leader. Returns once the change is complete and visible on this member,
    /// unless it removes this member.
    ///
    /// The call waits for a leader and for the end of another change, so wrap it in a timeout.
    /// Dropping the future ends the attempts, but a change that a leader has begun may complete.
    ///
    /// # Errors
    /// After an error the membership is unchanged, unless the kind is [`ChangeErrorKind::Unknown`]
    /// or [`ChangeErrorKind::Stopped`].
    pub async fn change(&self, change: Change) -> Result<(), ChangeError> {
        loop {
            match self.try_change(&change).await {
                Err(error) if error.kind == ChangeErrorKind::NotLeader => sleep(CHANGE_PAUSE).await,
                result => return result,
            }
        }
    }

    /// Makes one attempt at a change, on this member or on the leader that it knows.
    async fn try_change(&self, change: &Change) -> Result<(), ChangeError> {
        let reply = self.inner.inbox.ask(|waiter| Event::Change(change.clone(), waiter));

        match reply.await.map_err(|_| ChangeError::stopped())? {
            ChangeReply::Done => Ok(()),
            ChangeReply::Failed(error) => Err(error),
            ChangeReply::Redirect(None) => Err(ChangeError::not_leader()),
            ChangeReply::Redirect(Some(leader)) => {
                members::forward(&self.inner.local, &self.inner.peers, leader, change).await?;
                self.wait_until_applied(change).await;
                Ok(())
            }
        }
    }

    /// Waits until this member has applied a completed change. Errors are ignored, because the
    /// change is already committed.
    async fn wait_until_applied(&self, change: &Change) {
        let own_number = member_number(self.inner.local.member);
        let removes_itself = matches!(change, Change::Remove { id } if *id == own_number);

        // Do not wait if this member has removed itself, because it may never hear from the cluster
        // again.
        if !removes_itself {
            self.linearize().await.ok();
        }
    }

    /// Adds a learner, which receives the log but does not vote. The id must never have been used
    /// before. Start the new member with [`NodeBuilder::join`].
    ///
    /// # Errors
    /// As [`Self::change`].
    pub async fn add_learner(&self, id: u64, address: &str) -> Result<(), ChangeError> {
        let urls = self.urls_of(address);
        self.change(Change::Add { id: NodeId::new(id), urls, promote: false }).await
    }

    /// Like [`Self::add_learner`], but the leader promotes the member as soon as it has caught up.
    ///
    /// # Errors
    /// As [`Self::change`].
    pub async fn add_voter(&self, id: u64, address: &str) -> Result<(), ChangeError> {
        let urls = self.urls_of(address);
        self.change(Change::Add { id: NodeId::new(id), urls, promote: true }).await
    }

    /// Promotes a learner that has caught up.
    ///
    /// # Errors
    /// As [`Self::change`].
    pub async fn promote(&self, id: u64) -> Result<(), ChangeError> {
        self.change(Change::Promote { id: NodeId::new(id) }).await
    }

    /// Removes a member. It shuts down when it learns of its removal ([`Halted::Removed`]).
    ///
    /// # Errors
    /// As [`Self::change`].
    pub async fn remove(&self, id: u64) -> Result<(), ChangeError> {
        self.change(Change::Remove { id: NodeId::new(id) }).await
    }

    /// Changes a member's peer address.
    ///
    /// # Errors
    /// As [`Self::change`].
    pub async fn update(&self, id: u64, address: &str) -> Result<(), ChangeError> {
        let urls = self.urls_of(address);
        self.change(Change::Update { id: NodeId::new(id), urls }).await
    }

    /// Returns the peer URLs of a member at `address`. It uses TLS if this member does.
    fn urls_of(&self, address: &str) -> Vec<String> {
        vec![peer_url(address, self.inner.local.dialer.has_tls())]
    }

    /// Raises the cluster version to the highest one that all members support, without waiting for
    /// [`NodeBuilder::upgrade_delay`]. Older programs can then no longer run. Returns the cluster
    /// version, which is unchanged if no upgrade is pending.
    ///
    /// # Errors
    /// As [`Self::change`]. Fails if only some members support a higher version.
    pub async fn finalize_upgrade(&self) -> Result<Version, ChangeError> {
        self.change(Change::FinalizeUpgrade).await?;

        self.linearize().await.ok();
        Ok(self.status().cluster_version)
    }

    /// Returns the state of an upgrade, without waiting for the driver thread.
    #[must_use]
    pub fn upgrade(&self) -> Upgrade {
        self.inner.status.upgrade()
    }

    /// Checks that the cluster version is at least `needed`. Call this before you propose a command
    /// that older programs do not know. The call waits only if it is about to fail.
    ///
    /// # Errors
    /// Fails with [`Error::NeedsUpgrade`], or like [`Self::linearize`].
    pub async fn require_version(&self, needed: Version) -> Result<(), Error> {
        if !self.status().cluster_version.covers(needed) {
            // Catch up before failing. This member may not have applied the entry that raised the
            // version yet, for example while it replays its log.
            self.linearize().await?;
        }

        let current = self.status().cluster_version;
        if current.covers(needed) {
            return Ok(());
        }

        // For the release and for the state machine, report the higher of the needed and the
        // current version. The two parts rise independently, so `needed` alone could suggest a
        // downgrade of one part.
        Err(Error::NeedsUpgrade { needed: needed.highest(current), current })
    }

    /// Drops all Raft messages from and to this member, or stops doing so. Use it for experiments.
    pub fn set_isolated(&self, is_isolated: bool) {
        self.inner.peers.is_isolated.store(is_isolated, Ordering::Relaxed);
    }

    /// Returns whether [`Self::set_isolated`] is in effect.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.inner.peers.is_isolated.load(Ordering::Relaxed)
    }

    /// Waits until all earlier proposals at this member are answered or dropped, or the node has
    /// stopped. The call keeps waiting while there is no leader.
    pub async fn flush(&self) {
        self.inner.inbox.ask(Event::Flush).await.ok();
    }

    /// Returns the cluster id. It differs from the configured id only after a member used
    /// [`NodeBuilder::force_new_cluster`].
    #[must_use]
    pub fn cluster(&self) -> u64 {
        self.inner.local.cluster
    }

    /// Returns the id of this member.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.inner.local.member.value()
    }

    /// Returns the random id of the cluster's history, or `None` until this member has its data.
    /// Clusters with equal settings have the same cluster id, but different histories.
    #[must_use]
    pub fn history_id(&self) -> Option<u64> {
        let HistoryId::Founded(id) = self.inner.local.history() else { return None };
        Some(id.get())
    }

    /// Returns a summary of the node's state, without waiting for the driver thread.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.inner.status.read()
    }

    /// Returns one field of [`Self::status`], without reading those that each round changes.
    pub(crate) fn cluster_version(&self) -> Version {
        self.inner.status.cluster_version()
    }

    /// Returns the cause if the last attempt at a snapshot has failed.
    #[must_use]
    pub fn snapshot_error(&self) -> Option<String> {
        self.inner.status.snapshot_error()
    }

    /// Returns a channel with the current term and leader, which closes when the node stops.
    ///
    /// The channel is updated before any request is answered. If it shows this member as the leader
    /// of the same term before and after [`Self::linearize`], no later leader existed when that
    /// call began.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Returns a channel that shows whether this member can serve clients. It closes when the node
    /// stops. The node itself accepts requests in every state.
    #[must_use]
    pub fn availability(&self) -> watch::Receiver<Availability> {
        self.inner.availability.clone()
    }

    /// Makes this member [drain](Availability::Draining) until it stops. It then avoids becoming
    /// the leader.
    pub fn impair(&self, impairment: Impairment) {
        self.inner.inbox.push(Event::Impair(impairment));
    }

    /// Sends a request to the application on another member, and returns its reply. The request
    /// bypasses the log, so use it for state that is not replicated, such as a leader's timers.
    ///
    /// Heartbeats share the connection, so request and reply should have at most a few kilobytes.
    ///
    /// # Errors
    /// Fails if the member is unreachable or does not reply. It may have received the request.
    pub async fn call(&self, to: u64, request: Bytes) -> Result<Bytes, CallError> {
        calls::call(&self.inner.local, &self.inner.peers, to, ConnectionClass::Control, request)
            .await
    }

    /// Like [`Self::call`], for a request or reply of up to 4 MiB. The call delays no heartbeat,
    /// but may wait behind log entries.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub async fn call_large(&self, to: u64, request: Bytes) -> Result<Bytes, CallError> {
        calls::call(&self.inner.local, &self.inner.peers, to, ConnectionClass::Data, request).await
    }

    /// Starts accepting the [calls](Self::call) of other members. Closes any earlier receiver.
    #[must_use]
    pub fn accept_calls(&self) -> mpsc::Receiver<PeerCall> {
        calls::accept(&self.inner.peers)
    }

    /// Starts accepting etcd's `GET /members` at the peer URL. Each request awaits a JSON body.
    #[must_use]
    pub fn accept_member_requests(&self) -> mpsc::Receiver<oneshot::Sender<Bytes>> {
        members_page::accept(&self.inner.peers)
    }

    /// Returns the time from the previous leader's last heartbeat until this member knew the leader
    /// of `term`. Returns `None` unless that outage is the latest one. A prompt first election
    /// after a start does not count as an outage.
    #[must_use]
    pub fn outage_before(&self, term: u64) -> Option<Duration> {
        self.inner.status.outage_before(term)
    }

    /// Returns the unreachable initial members that must start before the cluster can be founded.
    /// The list is empty once the cluster has data.
    #[must_use]
    pub fn founders_missing(&self) -> Vec<NodeId> {
        self.inner.status.founders_missing()
    }

    /// Returns the members whose disks are known to be full, without waiting for the driver thread.
    /// The list includes peers, because a member with a full disk keeps reporting it to all other
    /// members.
    #[must_use]
    pub fn members_without_space(&self) -> Vec<NodeId> {
        self.inner.status.full()
    }

    /// Returns a detailed view of the node, with at most `entries_max` of the last log entries. The
    /// driver thread builds the view, so call this only occasionally.
    ///
    /// # Errors
    /// Fails if the node stops.
    pub async fn detail(&self, entries_max: u64) -> Result<NodeDetail, Error> {
        let captured = self.inner.inbox.ask(|waiter| Event::Detail(entries_max, waiter));
        let pending = captured.await.map_err(|_| Error::Stopped)?;

        spawn_blocking(|| pending.read_entries()).await.map_err(|_| Error::Stopped)
    }

    /// Requests a snapshot, without waiting for it. The request is ignored if a snapshot is being
    /// written, or if no entry was applied since the last one.
    pub fn take_snapshot(&self) {
        self.inner.inbox.push(Event::TakeCheckpoint);
    }

    /// Writes the whole state to a file, which it replaces atomically. The backup contains every
    /// command that any member answered before this call. [`NodeBuilder::restore`] reads it.
    ///
    /// The call waits while there is no leader.
    ///
    /// # Errors
    /// Fails if the file cannot be written, or if the node stops.
    pub async fn backup(&self, path: impl Into<PathBuf>) -> Result<(), BackupError> {
        let path = path.into();

        // A write continues after its call is cancelled. Without the lock, it could end after a
        // later backup, and replace that with older data.
        let turn = self.inner.backup_turn.clone().lock_owned().await;
        self.linearize().await?;
        let (last, version, state) = self.capture().await?;

        let writing = spawn_blocking(move || {
            let _turn = turn;
            backup_file::write(&path, last, version, state)
        });
        match writing.await {
            Ok(result) => result,
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            Err(_) => Err(BackupError::Node(Error::Stopped)),
        }
    }

    /// Captures the local state. Returns its last entry, its cluster version, and its writer.
    ///
    /// # Errors
    /// Fails if the node stops.
    pub async fn capture(&self) -> Result<(EntryId, Version, WriteSnapshot), Error> {
        self.inner.inbox.ask(Event::Backup).await.map_err(|_| Error::Stopped)
    }

    /// Reads the first applied entries in a range from the log, about four megabytes at most.
    /// Applying such entries to a state from [`Self::capture`] reproduces every later state.
    ///
    /// # Errors
    /// Fails if the first entry is compacted, if the log is unreadable, or if the node stops.
    pub async fn read_log(&self, range: Range<Index>) -> Result<Vec<Block>, ReadError> {
        let prepared = self.inner.inbox.ask(|waiter| Event::ReadLog(range, waiter));
        let job = prepared.await.map_err(|_| ReadError::Stopped)??;

        spawn_blocking(|| job.run()).await.map_err(|_| ReadError::Stopped)?
    }

    /// Returns the deltas in chain 0 of the newest checkpoint, for example for a backup.
    ///
    /// # Errors
    /// Fails if the node stops.
    pub async fn deltas(&self) -> Result<Deltas<Storage>, Error> {
        self.inner.inbox.ask(Event::Deltas).await.map_err(|_| Error::Stopped)
    }

    /// Returns the metrics of the node, without waiting for the driver thread.
    #[must_use]
    pub fn metrics(&self) -> &NodeMetrics {
        &self.inner.metrics
    }

    /// Returns the metrics of each other member, in the order of their ids.
    #[must_use]
    pub fn peer_metrics(&self) -> Vec<PeerMetrics> {
        self.inner.peers.metrics()
    }

    /// Returns the reason why the node stopped, or `None` while it runs.
    #[must_use]
    pub fn halted(&self) -> Option<Halted> {
        // Check whether the channel is closed before reading the reason. The driver publishes the
        // reason and then closes the channel. If this function read them in that same order, a
        // clean stop between the two reads would look like an exit without a reason.
        let is_driver_gone = self.inner.halted.has_changed().is_err();
        let reason = self.inner.halted.borrow().clone();

        if is_driver_gone && reason.is_none() { Some(unexpected_exit()) } else { reason }
    }

    /// Shuts the node down cleanly: finishes the writes in flight and closes the log. Pending
    /// requests fail with [`Error::Stopped`]; call [`Self::flush`] first to avoid this. On a
    /// leader, call [`Self::transfer_leadership`] first, so that the cluster need not wait for an
    /// election timeout.
    ///
    /// If the log since the last snapshot is long, the node first spends up to three seconds on
    /// another one, so that its next start is short.
    pub async fn stop(&self) -> Halted {
        self.inner.inbox.push(Event::Stop);
        self.stopped().await
    }

    /// Stops the node with [`Halted::Failed`], for a reason that only the application knows.
    pub fn fail(&self, reason: impl Into<String>) {
        self.inner.inbox.push(Event::Failed(reason.into()));
    }

    /// Waits until the node has stopped, and returns the reason.
    pub async fn stopped(&self) -> Halted {
        let mut halted = self.inner.halted.clone();
        match halted.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or(Halted::Requested),
            Err(_) => unexpected_exit(),
        }
    }
}

/// Returns a reply with the type that its state machine has given it.
fn downcast<R: 'static>(replied: Replied) -> R {
    *replied.reply.downcast().expect("a handle has the type of its state machine")
}

/// Returns the command, or fails if it has more than [`COMMAND_BYTES_MAX`] bytes.
fn check_size(command: Bytes) -> Result<Bytes, Error> {
    check_length(command.len()).map(|()| command)
}

fn check_length(bytes: usize) -> Result<(), Error> {
    if COMMAND_BYTES_MAX < bytes { Err(Error::TooLarge { bytes }) } else { Ok(()) }
}

/// Returns the ids without their data directory ids.
fn member_numbers(ids: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    ids.into_iter().map(member_number).collect()
}

/// Returns the stop reason for a driver that exited without one.
fn unexpected_exit() -> Halted {
    Halted::Failed("the member's thread or runtime has ended unexpectedly".into())
}
