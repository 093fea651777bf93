//! Consistency checks: members compare state digests through the log, and a member that differs
//! from the majority stops.
//!
//! **Protocol**
//! 1. After the amount of commands set by [`CheckPolicy`], the leader appends a check request. It
//!    also does so if a member has started with data, and before a learner gets a vote.
//! 2. Each member records the digest of its state when it applies the request.
//! 3. Each member reports its digest to the leader, which appends the report to the log. All
//!    members therefore see the same reports in the same order.
//! 4. A digest reported by a majority of the voters is correct. Joint consensus requires a majority
//!    in both halves.
//! 5. A member that recorded a different digest stops, even if it is the leader. It sends no
//!    replies for commands applied in the same step. A marker file prevents it from restarting.
//!
//! **Guarantee.** A diverged member stops serving when it applies the report that completes the
//! majority. Until then it serves from the wrong state. The policy limits the commands applied
//! between two checks.
//!
//! **Invariants**
//! - A learner gets a vote only after it has reported the majority's digest. The check must have
//!   begun after the promotion was requested. A learner whose state is too large reports nothing.
//! - A report is resent until it appears in the log. If it appears twice, the first one is used.
//!   Reports therefore need no sequence numbers for deduplication, and the numbers of client
//!   proposals stay consecutive.
//! - A member reports only for the latest request. A voter does so only while the outcome is open.
//! - A member never reports for a request that was in its log at startup. While replaying the log,
//!   it only compares the logged reports with the digests that it recomputes.
//! - Installing a snapshot discards the recorded digests, because they describe the previous state.
//! - Only client commands, starts and promotions trigger checks, so an idle log does not grow.
//! - The state of this module is derived from the log and is not stored in snapshots.
//! - A client cannot forge a report, because a leader accepts only commands as proposals.
//! - A process that connects to the leader cannot forge a report either. Reports arrive only on the
//!   connection that the leader itself opened to the member's address.
//!
//! **No majority.** If no digest has a majority, safety is lost and the correct state is unknown.
//! Every member logs a warning, but keeps running. Stopping all members would cause a lasting
//! outage, even if no client reads the data that differs. It would also prevent the operator from
//! inspecting and saving the states. With two voters, differing digests never have a majority.
//!
//! **Limitation.** A wrong state can spread through a snapshot before the next check. If it reaches
//! a majority in this way, the correct members stop.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_log::{Block, BlockBuilder, EntryKind};
use quorate_raft::{Index, Instant, Membership, NodeId, Raft, Term};

use crate::context::{Context, Outbox};
use crate::error::Fatal;
use crate::membership::changes::ChangeRejected;
use crate::message::Body;
use crate::notice::{CheckOutcome, Notice};
use crate::proposals::admission::Admission;
use crate::proposals::{NO_INCARNATION, NO_SEQUENCE};
use crate::retry::Retry;
use crate::state_machine::NO_DIGEST;

/// The maximum number of checks that are tracked.
const RECENT_MAX: usize = 8;

/// The number of election timeouts after which a promotion's check is overdue. This leaves time for
/// a lost report, which is resent after one election timeout.
const COMPARISON_TIMEOUTS: u32 = 3;

/// If a promotion is not attempted again within this number of election timeouts, the next attempt
/// needs a new check.
const PROMOTION_TIMEOUTS: u32 = 10;

/// The frequency of consistency checks. A check starts when either limit is reached, but at most
/// once per heartbeat interval. Set both limits to `u64::MAX` to disable checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckPolicy {
    /// The number of commands applied between two checks.
    pub entries: u64,
    /// The bytes of commands applied between two checks.
    pub bytes: u64,
}

impl Default for CheckPolicy {
    fn default() -> Self {
        Self { entries: 4096, bytes: 1 << 20 }
    }
}

/// The state of the recent consistency checks.
#[derive(Debug)]
pub(crate) struct Checks {
    policy: CheckPolicy,
    /// The last log index when this incarnation started.
    startup_index: Index,
    /// True if an operator has cleared the `diverged` marker file. A mismatch in a check up to
    /// `startup_index` then does not stop this member.
    is_cleared: bool,
    /// The number and size of the commands applied since the last request.
    entries: u64,
    bytes: u64,
    /// The last request that this member appended as leader.
    last_request: Option<(Term, Index)>,
    /// The minimum interval between two requests.
    request_timer: Retry,
    /// The most recently applied requests, by index.
    recent: BTreeMap<Index, Check>,
    /// The timer for resending a report, keyed by request index and leader term.
    report_retry: Retry<(Index, Term)>,
    /// True if this incarnation started with data, and has applied no later request.
    needs_start_check: bool,
    /// The timer for asking the leader for a check after the start, keyed by the leader's term.
    start_retry: Retry<Term>,
    /// The term in which this member, as leader, must append a request regardless of the policy.
    wanted_in: Option<Term>,
    promotion: Option<Promotion>,
}

/// The attempts of a leader to give a vote to learners whose states are not confirmed yet.
#[derive(Clone, Copy, Debug)]
struct Promotion {
    term: Term,
    /// The last log index at the first attempt. Only later checks can confirm a state.
    after: Index,
    first_at: Instant,
    last_at: Instant,
    /// The timer for requesting another check. A learner that installs a snapshot skips the
    /// requests in that snapshot, and cannot report for them.
    retry: Retry,
}

/// One consistency check.
#[derive(Debug)]
struct Check {
    /// This member's digest, or 0 if the state machine provides no digests.
    own_digest: u64,
    /// The reports applied from the log.
    reports: BTreeMap<NodeId, u64>,
    /// The members whose reports this member appended as leader, each with the term in which the
    /// report was appended.
    appended: BTreeMap<NodeId, Term>,
    outcome: CheckOutcome,
}

impl Check {
    /// Returns the majority's digest, if this member has recorded another one.
    fn contradicting_majority(&self) -> Option<u64> {
        let CheckOutcome::Agreed(majority) = self.outcome else { return None };
        (self.own_digest != NO_DIGEST && self.own_digest != majority).then_some(majority)
    }

    /// Returns the notice for the check at `index`, if its reports differ.
    fn difference(&self, index: Index) -> Option<Notice> {
        let first = self.reports.values().next()?;
        if self.reports.values().all(|digest| digest == first) {
            return None;
        }

        let digests = self.reports.iter().map(|(member, digest)| (*member, *digest)).collect();
        Some(Notice::StatesDiffer { index, digests, outcome: self.outcome })
    }
}

/// The fields of a [`Body::Digest`], with its sender.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DigestReport {
    pub(crate) member: NodeId,
    /// The index of the check request.
    pub(crate) index: Index,
    /// The member's digest. With [`NO_DIGEST`], the member asks for a check after `index` instead.
    pub(crate) digest: u64,
}

impl Checks {
    pub(crate) fn new(
        policy: CheckPolicy,
        interval: Duration,
        election_timeout: Duration,
        startup_index: Index,
        is_cleared: bool,
    ) -> Self {
        Self {
            policy,
            startup_index,
            is_cleared,
            entries: 0,
            bytes: 0,
            last_request: None,
            request_timer: Retry::new(interval),
            recent: BTreeMap::new(),
            report_retry: Retry::new(election_timeout),
            needs_start_check: Index::ZERO < startup_index,
            start_retry: Retry::new(election_timeout),
            wanted_in: None,
            promotion: None,
        }
    }

    /// Returns the number of tracked checks, and the maximum number.
    pub(crate) fn lengths(&self) -> (usize, usize) {
        (self.recent.len(), RECENT_MAX)
    }

    /// Records that a command was applied.
    pub(crate) fn on_command(&mut self, bytes: usize) {
        self.entries += 1;
        self.bytes += u64::try_from(bytes).expect("lengths fit");
    }

    /// Discards the recorded digests after a snapshot was installed.
    pub(crate) fn on_snapshot(&mut self) {
        self.recent.clear();
        self.report_retry.reset();
    }

    fn is_enabled(&self) -> bool {
        self.policy != CheckPolicy { entries: u64::MAX, bytes: u64::MAX }
    }

    fn is_due(&self, term: Term) -> bool {
        self.policy.entries <= self.entries
            || self.policy.bytes <= self.bytes
            || (self.wanted_in == Some(term) && self.is_enabled())
    }

    /// Makes a check request due, unless this member has already appended one after `index` in
    /// `term`.
    fn want_check_after(&mut self, term: Term, index: Index) {
        if self.last_request.is_none_or(|last| last <= (term, index)) {
            self.wanted_in = Some(term);
        }
    }

    /// Returns whether the latest decided check after `index` confirms the state of `learner`.
    fn confirms(&self, learner: NodeId, index: Index) -> bool {
        let verdict = |(_, check): (_, &Check)| match check.outcome {
            // This state has no digest, so nothing can be compared.
            CheckOutcome::Open if check.own_digest == NO_DIGEST => Some(true),
            CheckOutcome::Open => None,
            CheckOutcome::Agreed(digest) => Some(*check.reports.get(&learner)? == digest),
            CheckOutcome::NoMajority => Some(false),
        };
        self.recent.range(index.next()..).rev().find_map(verdict).unwrap_or(false)
    }

    fn reset_counters(&mut self) {
        self.entries = 0;
        self.bytes = 0;
    }

    fn on_request(&mut self, index: Index, own_digest: u64) {
        self.reset_counters();
        self.needs_start_check &= index <= self.startup_index;

        let reports = BTreeMap::new();
        let appended = BTreeMap::new();
        self.recent
            .insert(index, Check { own_digest, reports, appended, outcome: CheckOutcome::Open });
        if self.recent.len() > RECENT_MAX {
            self.recent.pop_first();
        }
    }

    /// Records a report from the log. Returns the check if its outcome changed or its digests
    /// differ.
    fn on_report(
        &mut self,
        member: NodeId,
        index: Index,
        digest: u64,
        membership: &Membership,
    ) -> Option<&Check> {
        let check = self.recent.get_mut(&index)?;
        if !membership.is_member(member) || check.reports.contains_key(&member) {
            return None;
        }

        check.reports.insert(member, digest);
        let outcome_before = check.outcome;
        if !matches!(outcome_before, CheckOutcome::Agreed(_)) {
            check.outcome = outcome(&check.reports, membership);
        }

        let is_new = outcome_before != check.outcome
            || check.reports.values().any(|reported| *reported != digest);
        is_new.then_some(&*check)
    }

    /// Returns whether a mismatch in the check at `request_index` stops this member.
    fn is_enforced(&self, request_index: Index) -> bool {
        !self.is_cleared || self.startup_index < request_index
    }

    /// Returns the request index and the digest that this member has yet to report.
    fn pending_report(&self, own_id: NodeId, membership: &Membership) -> Option<(Index, u64)> {
        let (index, check) = self.recent.last_key_value()?;
        let is_pending = self.startup_index < *index
            && check.own_digest != NO_DIGEST
            && membership.is_member(own_id)
            && (check.outcome == CheckOutcome::Open || !membership.is_voter(own_id))
            && !check.reports.contains_key(&own_id);
        is_pending.then_some((*index, check.own_digest))
    }

    /// Returns whether the leader of `term` must append the report of `member`, and marks it as
    /// appended.
    fn mark_appended(&mut self, index: Index, member: NodeId, term: Term) -> bool {
        let Some(check) = self.recent.get_mut(&index) else { return false };
        !check.reports.contains_key(&member) && check.appended.insert(member, term) != Some(term)
    }

    /// Applies the check entry at `index`. `digests` yields the digest before each check request.
    ///
    /// If this fails, the caller must write the marker `diverged`, and stop.
    pub(crate) fn on_entry(
        &mut self,
        index: Index,
        body: &[u8],
        digests: &mut impl Iterator<Item = u64>,
        membership: &Membership,
    ) -> Result<Option<Notice>, Fatal> {
        match CheckEntry::decode(body) {
            // A check entry changes no state, so one in an unknown format is safe to skip.
            None => Ok(None),
            Some(CheckEntry::Request) => {
                let own_digest = digests.next().expect("the job recorded a digest");
                self.on_request(index, own_digest);
                Ok(None)
            }
            Some(CheckEntry::Report { member, index: request, digest }) => {
                let is_enforced = self.is_enforced(request);
                let check = self.on_report(member, request, digest, membership);
                let Some(check) = check else { return Ok(None) };

                // Only a majority shows which state is wrong. Other differences yield a notice.
                if is_enforced && let Some(majority) = check.contradicting_majority() {
                    return Err(Fatal::Diverged {
                        index: request,
                        own: check.own_digest,
                        majority,
                    });
                }
                Ok(check.difference(request))
            }
        }
    }

    /// Asks the leader for a consistency check if this member has started with data. Waits until
    /// the member has caught up.
    pub(crate) fn maybe_ask_for_check(&mut self, context: &Context<'_>, outbox: &mut Outbox) {
        if !self.needs_start_check || !context.machine.has_digest || !self.is_enabled() {
            return;
        }
        let Some(leader) = context.raft.leader() else { return };

        let term = context.raft.term();
        let applied = context.machine.applied;
        let has_caught_up = applied.term == term && applied.index == context.raft.last().index;
        if !has_caught_up || !self.start_retry.is_due_for(&term, context.now) {
            return;
        }

        self.start_retry.start_for(term, context.now);
        if leader == context.raft.id() {
            self.want_check_after(term, applied.index);
        } else {
            outbox.send(context, leader, Body::Digest { index: applied.index, digest: NO_DIGEST });
        }
    }

    /// Returns the request that this leader must append next, if a check is due.
    pub(crate) fn poll_request(
        &mut self,
        context: &Context<'_>,
        admission: &Admission,
    ) -> Option<CheckEntry> {
        let term = context.raft.term();
        if !self.is_due(term) || !may_append(context, admission) {
            return None;
        }

        // Append no request until the previous one is applied. The check stays due until then, so
        // each poll would otherwise append another request.
        let is_in_flight = self.last_request.is_some_and(|(request_term, index)| {
            request_term == term && context.machine.applied.index < index
        });
        if is_in_flight || !self.request_timer.is_due(context.now) {
            return None;
        }

        self.wanted_in = None;
        let has_second_member = context.raft.membership().members().nth(1).is_some();
        if !has_second_member || !context.machine.has_digest {
            // Skip the check, because there is no second member or no digest to compare.
            self.reset_counters();
            return None;
        }

        self.request_timer.start(context.now);
        self.last_request = Some((term, context.raft.last().index.next()));
        Some(CheckEntry::Request)
    }

    /// Sends this member's pending report to the leader. If this member is the leader, returns the
    /// entry with the report instead, which the caller must append.
    pub(crate) fn poll_report(
        &mut self,
        context: &Context<'_>,
        admission: &Admission,
        outbox: &mut Outbox,
    ) -> Option<CheckEntry> {
        // A learner that lacks the space for the state does not report. A matching digest would
        // allow its promotion, and as a voter, its lack of space would limit the whole cluster.
        let own_id = context.raft.id();
        if context.machine.is_full && !context.raft.membership().is_voter(own_id) {
            return None;
        }

        let (index, digest) = self.pending_report(own_id, &context.machine.members.membership)?;
        let leader = context.raft.leader()?;
        if leader == own_id {
            let report = DigestReport { member: own_id, index, digest };
            return self.on_digest(context, admission, report);
        }

        // Resend the report when the timer is due, or at once in a new term, because the new leader
        // may lack it.
        let attempt = (index, context.raft.term());
        if self.report_retry.is_due_for(&attempt, context.now) {
            self.report_retry.start_for(attempt, context.now);
            outbox.send(context, leader, Body::Digest { index, digest });
        }
        None
    }

    /// Handles a member's report on the leader. Returns the entry with that report, if the leader
    /// must append it.
    pub(crate) fn on_digest(
        &mut self,
        context: &Context<'_>,
        admission: &Admission,
        DigestReport { member, index, digest }: DigestReport,
    ) -> Option<CheckEntry> {
        if !context.raft.is_leader() || !context.machine.members.membership.is_member(member) {
            return None;
        }

        let term = context.raft.term();
        // A report without a digest comes from a member that has just started. It asks for a new
        // check after `index`.
        if digest == NO_DIGEST {
            self.want_check_after(term, index);
            return None;
        }

        // Drop the report if it cannot be appended now. The member repeats it until it appears in
        // the log.
        if !may_append(context, admission) {
            return None;
        }
        let is_new = self.mark_appended(index, member, term);
        is_new.then_some(CheckEntry::Report { member, index, digest })
    }

    /// Fails unless a check has confirmed the state of each learner in `voters`. Starts that check
    /// if necessary. This member must be the leader.
    pub(crate) fn check_new_voters(
        &mut self,
        context: &Context<'_>,
        voters: &BTreeSet<NodeId>,
    ) -> Result<(), ChangeRejected> {
        let Context { now, election_timeout, raft, machine, .. } = *context;
        let current_voters = &raft.membership().incoming;

        // Skip the check if the state machine provides no digests. A new leader can be sure of this
        // only after it has applied an entry of its own term.
        let lacks_digest = !machine.has_digest && machine.applied.term == raft.term();
        if voters.is_subset(current_voters) || lacks_digest || !self.is_enabled() {
            return Ok(());
        }

        let mut promotion = self.take_promotion(context);
        let is_unconfirmed = |id: &NodeId| !self.confirms(*id, promotion.after);
        let Some(member) = voters.difference(current_voters).copied().find(is_unconfirmed) else {
            return Ok(());
        };

        // Request another check from time to time. The learner may have installed a snapshot that
        // covers the last one, and then has no digest to report.
        if promotion.retry.is_due(now) {
            promotion.retry.back_off(now);
            self.wanted_in = Some(raft.term());
        }
        self.promotion = Some(Promotion { last_at: now, ..promotion });

        if now.since(promotion.first_at) < election_timeout * COMPARISON_TIMEOUTS {
            Err(ChangeRejected::Comparing { member })
        } else {
            Err(ChangeRejected::Unconfirmed { member })
        }
    }

    /// Takes the promotion in progress, or begins a new one. A promotion from an earlier term, or
    /// without a recent attempt, is dropped, because its check is too old to confirm a state.
    fn take_promotion(&mut self, context: &Context<'_>) -> Promotion {
        let Context { now, election_timeout, raft, .. } = *context;
        let term = raft.term();
        if let Some(promotion) = self.promotion.take()
            && promotion.term == term
            && now.since(promotion.last_at) < election_timeout * PROMOTION_TIMEOUTS
        {
            return promotion;
        }

        let retry = Retry::new(election_timeout);
        Promotion { term, after: raft.last().index, first_at: now, last_at: now, retry }
    }

    /// Returns the time at which the pending report is resent. `membership` is the applied one.
    pub(crate) fn deadline(&self, raft: &Raft, membership: &Membership) -> Option<Instant> {
        if raft.leader()? == raft.id() {
            return None;
        }

        let (index, _) = self.pending_report(raft.id(), membership)?;
        self.report_retry.deadline_for(&(index, raft.term()))
    }
}

fn may_append(context: &Context<'_>, admission: &Admission) -> bool {
    context.raft.can_propose().is_ok() && admission.has_disk_space(context)
}

/// Returns the outcome of a check with these `reports`. During a joint membership, a digest needs a
/// majority of both the old and the new voters.
fn outcome(reports: &BTreeMap<NodeId, u64>, membership: &Membership) -> CheckOutcome {
    let has_majority = |voters: &BTreeSet<NodeId>, digest: u64| {
        let count = voters.iter().filter(|voter| reports.get(voter) == Some(&digest)).count();
        voters.is_empty() || voters.len() < 2 * count
    };
    let agreed = reports.values().find(|digest| {
        has_majority(&membership.incoming, **digest) && has_majority(&membership.outgoing, **digest)
    });

    let mut voters = membership.incoming.union(&membership.outgoing);
    match agreed {
        Some(digest) => CheckOutcome::Agreed(*digest),
        None if voters.all(|voter| reports.contains_key(voter)) => CheckOutcome::NoMajority,
        None => CheckOutcome::Open,
    }
}

const VERSION: u8 = 1;
const REQUEST: u8 = 0;
const REPORT: u8 = 2;

/// The body of a check entry (see docs/internals/log-format.md).
///
/// The encoding starts with a version byte and a kind byte. Kind 0 is a request. Kind 2 is a
/// report, followed by four little-endian 64-bit fields: member number, data directory id, request
/// index and digest.
///
/// An entry in an unknown format is skipped and changes no state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckEntry {
    /// A request that every member record the digest of its state just before this entry.
    Request,
    /// The digest that `member` recorded for the request at `index`.
    Report { member: NodeId, index: Index, digest: u64 },
}

impl CheckEntry {
    /// Returns a block with this entry, which still needs its index and term.
    pub(crate) fn to_block(self) -> Block {
        let mut builder = BlockBuilder::new();
        builder.push(EntryKind::Check, NO_INCARNATION, NO_SEQUENCE, &self.encode());
        builder.finish(Index::new(1), Term::ZERO)
    }

    fn encode(self) -> Vec<u8> {
        match self {
            Self::Request => vec![VERSION, REQUEST],
            Self::Report { member, index, digest } => {
                let mut out = vec![VERSION, REPORT];
                for number in [member.value(), member.directory(), index.value(), digest] {
                    out.extend_from_slice(&number.to_le_bytes());
                }
                out
            }
        }
    }

    /// Returns `None` if the format is unknown.
    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        match body {
            [VERSION, REQUEST] => Some(Self::Request),
            [VERSION, REPORT, rest @ ..] => {
                let (&[member, directory, index, digest], []) = rest.as_chunks() else {
                    return None;
                };

                let number = u64::from_le_bytes;
                let member = NodeId::new(number(member)).in_directory(number(directory));
                Some(Self::Report {
                    member,
                    index: Index::new(number(index)),
                    digest: number(digest),
                })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two different digests.
    const A: u64 = 7;
    const B: u64 = 8;

    /// The index of a check request.
    const REQUEST_INDEX: Index = Index::new(10);

    fn node(id: u64) -> NodeId {
        NodeId::new(id)
    }

    fn voters(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId::new).collect()
    }

    /// Returns the outcome of these reports. Each is a member's number with its digest.
    fn outcome_of(reports: &[(u64, u64)], membership: &Membership) -> CheckOutcome {
        let reports = reports.iter().map(|(id, digest)| (node(*id), *digest)).collect();
        outcome(&reports, membership)
    }

    fn three_voters() -> Membership {
        Membership::of_voters(voters(&[1, 2, 3]))
    }

    #[test]
    fn agreement_requires_a_majority_of_the_voters() {
        let learner = 9;
        let four_voters = Membership {
            learners: voters(&[learner]),
            ..Membership::of_voters(voters(&[1, 2, 3, 4]))
        };

        let half = [(1, A), (2, A)];
        let half_and_learner = [(1, A), (2, A), (learner, A)];
        let majority = [(1, A), (2, A), (3, B), (4, A)];
        let tie = [(1, A), (2, A), (3, B), (4, B)];

        assert_eq!(outcome_of(&[], &four_voters), CheckOutcome::Open);
        assert_eq!(outcome_of(&half, &four_voters), CheckOutcome::Open);
        assert_eq!(outcome_of(&half_and_learner, &four_voters), CheckOutcome::Open);
        assert_eq!(outcome_of(&majority, &four_voters), CheckOutcome::Agreed(A));
        assert_eq!(outcome_of(&tie, &four_voters), CheckOutcome::NoMajority);
    }

    #[test]
    fn while_the_voters_change_both_halves_must_agree() {
        let joint = Membership {
            incoming: voters(&[1, 2, 3]),
            outgoing: voters(&[3, 4, 5]),
            ..Membership::default()
        };

        let one_half = [(1, A), (2, A), (3, A)];
        let both_halves = [(1, A), (2, A), (3, A), (4, A)];
        let different_majorities = [(1, A), (2, A), (3, A), (4, B), (5, B)];

        assert_eq!(outcome_of(&one_half, &joint), CheckOutcome::Open);
        assert_eq!(outcome_of(&both_halves, &joint), CheckOutcome::Agreed(A));
        assert_eq!(outcome_of(&different_majorities, &joint), CheckOutcome::NoMajority);
    }

    /// Returns the checks of a member whose log ended at `startup_index` when it started.
    fn started_at(startup_index: Index) -> Checks {
        let interval = Duration::from_millis(20);
        let is_cleared = false;
        Checks::new(CheckPolicy::default(), interval, interval, startup_index, is_cleared)
    }

    /// Returns the checks of a member that has recorded digest `A` at `REQUEST_INDEX`.
    fn with_open_check() -> Checks {
        let mut checks = started_at(Index::ZERO);
        checks.on_request(REQUEST_INDEX, A);
        checks
    }

    /// Applies a report for `REQUEST_INDEX`. Returns the outcome if the report has changed it, or
    /// differs from an earlier report.
    fn report(checks: &mut Checks, member: u64, digest: u64) -> Option<CheckOutcome> {
        let check = checks.on_report(node(member), REQUEST_INDEX, digest, &three_voters())?;
        Some(check.outcome)
    }

    #[test]
    fn only_the_first_report_of_a_member_is_used() {
        let mut checks = with_open_check();

        let after_first = report(&mut checks, 1, A);
        let after_duplicate = report(&mut checks, 1, B);
        let after_second_member = report(&mut checks, 2, A);

        assert_eq!(after_first, None);
        assert_eq!(after_duplicate, None);
        assert_eq!(after_second_member, Some(CheckOutcome::Agreed(A)));
    }

    #[test]
    fn a_report_of_a_non_member_or_for_an_unknown_request_is_ignored() {
        let mut checks = with_open_check();
        report(&mut checks, 1, A);

        let non_member = 9;
        let after_non_member = report(&mut checks, non_member, A);
        let unknown_request = Index::new(9);
        let after_unknown = checks.on_report(node(2), unknown_request, A, &three_voters());

        assert_eq!(after_non_member, None);
        assert!(after_unknown.is_none());
        assert_eq!(checks.recent[&REQUEST_INDEX].reports.len(), 1);
    }

    #[test]
    fn a_differing_report_after_the_majority_is_noticed_but_keeps_the_outcome() {
        let mut checks = with_open_check();
        report(&mut checks, 1, A);
        report(&mut checks, 2, A);

        let outcome = report(&mut checks, 3, B);

        assert_eq!(outcome, Some(CheckOutcome::Agreed(A)));
    }

    #[test]
    fn only_a_request_after_the_start_gets_a_report() {
        let mut checks = started_at(REQUEST_INDEX);

        checks.on_request(REQUEST_INDEX, A);
        assert_eq!(checks.pending_report(node(1), &three_voters()), None);

        let later = Index::new(20);
        checks.on_request(later, B);
        assert_eq!(checks.pending_report(node(1), &three_voters()), Some((later, B)));
    }

    #[test]
    fn a_report_is_no_longer_pending_once_it_is_in_the_log() {
        let mut checks = with_open_check();

        report(&mut checks, 1, A);

        assert_eq!(checks.pending_report(node(1), &three_voters()), None);
    }

    #[test]
    fn a_voter_does_not_report_after_a_majority_has_agreed() {
        let mut checks = with_open_check();

        report(&mut checks, 1, A);
        report(&mut checks, 2, A);

        assert_eq!(checks.pending_report(node(3), &three_voters()), None);
    }

    #[test]
    fn nothing_is_reported_if_the_last_request_has_no_digest() {
        let mut checks = with_open_check();

        checks.on_request(Index::new(30), NO_DIGEST);

        assert_eq!(checks.pending_report(node(1), &three_voters()), None);
    }

    #[test]
    fn a_snapshot_discards_the_pending_report() {
        let mut checks = with_open_check();

        checks.on_snapshot();

        assert_eq!(checks.pending_report(node(1), &three_voters()), None);
    }

    #[test]
    fn the_number_of_tracked_checks_is_bounded() {
        let mut checks = started_at(Index::ZERO);

        for index in 50..100 {
            checks.on_request(Index::new(index), A);
        }

        assert_eq!(checks.recent.len(), RECENT_MAX);
    }

    #[test]
    fn a_leader_appends_a_report_once_per_term() {
        let mut checks = with_open_check();

        let appends_first = checks.mark_appended(REQUEST_INDEX, node(2), Term::new(1));
        let appends_duplicate = checks.mark_appended(REQUEST_INDEX, node(2), Term::new(1));
        let appends_other_member = checks.mark_appended(REQUEST_INDEX, node(3), Term::new(1));
        let appends_in_later_term = checks.mark_appended(REQUEST_INDEX, node(2), Term::new(3));

        assert!(appends_first);
        assert!(!appends_duplicate);
        assert!(appends_other_member);
        assert!(appends_in_later_term, "the entry of the earlier term may be lost");
    }

    #[test]
    fn a_leader_appends_no_report_for_an_unknown_request() {
        let mut checks = started_at(Index::ZERO);

        let appends = checks.mark_appended(REQUEST_INDEX, node(2), Term::new(1));

        assert!(!appends);
    }

    #[test]
    fn a_leader_appends_no_report_that_is_already_in_the_log() {
        let mut checks = with_open_check();
        report(&mut checks, 2, A);

        let appends = checks.mark_appended(REQUEST_INDEX, node(2), Term::new(4));

        assert!(!appends);
    }

    fn report_entry() -> CheckEntry {
        CheckEntry::Report {
            member: NodeId::new(0x0102).in_directory(3),
            index: Index::new(7),
            digest: u64::MAX - 1,
        }
    }

    #[test]
    fn check_entries_have_the_documented_encoding() {
        let documented_report = [
            &[1, 2][..],                                       // The version and the kind.
            &[2, 1, 0, 0, 0, 0, 0, 0],                         // The member number.
            &[3, 0, 0, 0, 0, 0, 0, 0],                         // The data directory.
            &[7, 0, 0, 0, 0, 0, 0, 0],                         // The index of the request.
            &[0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff], // The digest.
        ];

        assert_eq!(report_entry().encode(), documented_report.concat());
        assert_eq!(CheckEntry::Request.encode(), [1, 0]);
    }

    #[test]
    fn a_check_entry_decodes_only_with_its_exact_length() {
        for entry in [CheckEntry::Request, report_entry()] {
            let bytes = entry.encode();
            let longer = [&bytes[..], &[0]].concat();

            assert_eq!(CheckEntry::decode(&bytes), Some(entry));
            assert_eq!(CheckEntry::decode(&longer), None);
            for end in 0..bytes.len() {
                assert_eq!(CheckEntry::decode(&bytes[..end]), None, "cut at {end}");
            }
        }
    }

    #[test]
    fn a_check_entry_in_an_unknown_format_is_not_decoded() {
        assert_eq!(CheckEntry::decode(&[2, 0]), None, "a later version");
        assert_eq!(CheckEntry::decode(&[1, 3]), None, "another kind");
    }
}
