//! The admission of clients' proposals: each one waits for its turn, and must fit into the quota.
//!
//! Pending proposals need four resources: their number, their bytes, their growth and their work.
//! One budget covers all four. A proposal is charged its largest share of any of them (Ghodsi et
//! al., "Dominant resource fairness"), so it needs one lock and waits in one queue.
//!
//! An estimate of the work can be wrong, or outdated by other writes. The entry of a transaction
//! therefore names the steps that were reserved for it, and apply rejects it if it needs more. It
//! is then admitted again with a larger charge. A transaction that is too costly for any share has
//! no reservation. It needs the budget's exemption, so each member has only one such proposal.
//!
//! A retry in a session receives a saved reply, whose size no estimate shows. Its entry therefore
//! names the size that was charged. If the saved reply is larger, apply returns only its size, and
//! the entry is admitted again.
//!
//! **Invariants**
//! - A charge lasts as long as its proposal, even if the request is cancelled.
//! - The member's own proposals skip the admission, so they never wait for the clients' turns.

use parking_lot::Mutex;
use quorate_http::budget::{Budget, Charge, Owner};
use quorate_http::delivery::{FLIGHT_BYTES, PREPAID_BYTES};
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_state::space::{Refusal, Verdict};
use quorate_state::{Entry, Reply};
use quorate_store::{Cost, Grantee, Interrupt, Reader, ReplyMode, TXN_STEPS_MAX, WorkLimit};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;

use super::space::writes::verdict_on;
use super::takes::{WaitingTakes, continues_waiting};
use super::{Call, LocalMember};
use crate::common::Error;
use crate::limits::memory::Memory;
use crate::limits::responses::PAIR_BYTES;

/// The capacity of the budget, which stands for the whole of each resource.
const CAPACITY: usize = 1 << 24;

/// The maximum number of pending proposals, and their maximum size. The node accepts this much.
const PROPOSALS_MAX: usize = 16 * 1024;
const BYTES_MAX: u64 = 64 << 20;

/// The maximum estimated work of the pending proposals. Apply needs about 10 ms for it.
const STEPS_MAX: u64 = 1 << 18;

/// The largest reservation of counted steps. The capacity stands for [`TXN_STEPS_MAX`] of them, and
/// an owner holds at most half of it.
const STEPS_RESERVED_MAX: u64 = TXN_STEPS_MAX / 2;

/// The steps after which a prefetch becomes a long read. They load 16 MiB.
const SHORT_PREFETCH_STEPS_MAX: u64 = 1 << 16;

/// The factor by which a reservation grows after it was too small.
const RESERVATION_GROWTH: u64 = 4;

/// The error for a write whose reply has more pairs than a response may have.
const TOO_MANY_PAIRS: &str = "quorate: the reply does not fit into the member's memory; read the \
                              ranges outside the write, or set a limit";

/// The budget for the pending proposals of this member's clients.
#[derive(Debug)]
pub(crate) struct Admission {
    budget: Budget,
    /// The maximum size of the pending proposals.
    bytes_max: u64,
    /// The charges of the proposals that lost their callers.
    abandoned: Mutex<Vec<Charges>>,
    has_abandoned: Notify,
    pub(super) waiting_takes: WaitingTakes,
}

/// The charges of one proposal.
#[derive(Debug)]
pub(super) struct Charges {
    /// The charge against [`Admission::budget`].
    _share: Charge,
    /// The charge against the budget for responses, unless the reply is prepaid.
    reply: Option<Charge>,
    /// The counted steps that the share covers.
    steps_reserved: Option<u64>,
}

impl Admission {
    pub(crate) fn new(memory: Memory) -> Self {
        Self {
            budget: Budget::new(CAPACITY),
            bytes_max: memory.node_buffers().min(BYTES_MAX),
            abandoned: Mutex::default(),
            has_abandoned: Notify::new(),
            waiting_takes: WaitingTakes::default(),
        }
    }

    /// Returns the sum of the shares of all proposals until now. The whole budget is 1.
    pub(crate) fn shares_granted(&self) -> f64 {
        self.budget.granted() as f64 / CAPACITY as f64
    }

    /// Frees abandoned charges, and never returns. `flush` must await all earlier proposals.
    pub(crate) async fn reclaim<F: Future>(&self, flush: impl Fn() -> F) {
        loop {
            self.has_abandoned.notified().await;

            // The charges are taken before the flush, so that it awaits all of their proposals.
            let charges = std::mem::take(&mut *self.abandoned.lock());
            flush().await;
            drop(charges);
        }
    }

    /// Protects the charges of a proposal that is about to be made.
    pub(super) fn guard(&self, charges: Charges) -> Pending<'_> {
        Pending { admission: self, charges: Some(charges) }
    }
}

/// A pending proposal. If it is dropped, [`Admission::reclaim`] frees its charges.
pub(super) struct Pending<'a> {
    admission: &'a Admission,
    charges: Option<Charges>,
}

impl Pending<'_> {
    /// Ends a proposal that has its answer. Returns the charge for the reply, unless the call may
    /// continue with a wait or another proposal.
    pub(super) fn finish(mut self, reply: Option<&Reply>) -> Option<Charge> {
        // This frees the share. It also leaves nothing for `drop` to report as abandoned.
        let charge = self.charges.take()?.reply?;

        let Some(Ok(response)) = reply else { return None };
        if continues_waiting(response) { None } else { Some(charge) }
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if let Some(charges) = self.charges.take() {
            self.admission.abandoned.lock().push(charges);
            self.admission.has_abandoned.notify_one();
        }
    }
}

/// The amounts that a proposal needs of the two budgets.
#[derive(Clone, Copy, Debug)]
struct Demand {
    /// The part of [`CAPACITY`].
    share: usize,
    /// The memory of the reply in bytes, or 0 if it is prepaid.
    reply: usize,
    /// The counted steps that the share covers, if apply must enforce them.
    steps_reserved: Option<u64>,
}

impl Demand {
    /// Estimates the demand of an entry by the local state. Fails if its reply is too large.
    async fn of(call: &Call, entry: &mut Entry, stage: Stage) -> Result<Self, Error> {
        let cost = estimate(call, entry, stage).await?;

        let member = &call.member;
        if cost.pairs > member.resources.pairs_max as u64 {
            return Err(Error::Exhausted(TOO_MANY_PAIRS.into()));
        }

        let steps = steps_to_reserve(entry, cost);
        let share = dominant_share(member, entry, cost).max(share(steps, TXN_STEPS_MAX));
        let steps_reserved = (1..=STEPS_RESERVED_MAX).contains(&steps).then_some(steps);

        let reply = usize::try_from(reply_bytes(cost)).unwrap_or(usize::MAX);
        let reply = reply.max(member.resources.admission.waiting_takes.reply_bytes_min(entry));

        Ok(Self { share, reply: if reply <= PREPAID_BYTES { 0 } else { reply }, steps_reserved })
    }

    /// Reserves both amounts, if both fit now.
    fn try_reserve(self, member: &LocalMember, owner: Owner) -> Option<Charges> {
        let reply = match self.reply {
            0 => None,
            amount => Some(member.resources.budgets.responses.try_reserve(owner, amount)?),
        };
        let share = member.resources.admission.budget.try_reserve(owner, self.share)?;
        Some(Charges { _share: share, reply, steps_reserved: self.steps_reserved })
    }

    /// Returns whether the charges for this demand still suffice for `current`. Without the margin,
    /// a request for a range that keeps growing would never be admitted.
    fn covers(self, current: Self) -> bool {
        let covers_share = self.share >= current.share - current.share / 4;
        let covers_reply = self.reply >= current.reply - current.reply / 4;
        covers_share && covers_reply
    }
}

/// The progress of a proposal through its admission.
#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The proposal has no share yet.
    Waiting,
    /// The proposal holds its share.
    Charged,
}

/// Estimates the cost of an entry, without delaying the other clients of this thread.
async fn estimate(call: &Call, entry: &mut Entry, stage: Stage) -> Result<Cost, Error> {
    if entry.has_large_txn() {
        // The box keeps the future of every other write small.
        return Box::pin(estimate_large(call, entry, stage)).await;
    }
    Ok(entry.cost(&call.member.data.reader, &call.member.data.topics))
}

/// Estimates an entry on a blocking thread. If this fails or is cancelled, `entry` is empty.
async fn estimate_large(call: &Call, entry: &mut Entry, stage: Stage) -> Result<Cost, Error> {
    let reader = call.member.data.reader.clone();
    let topics = call.member.data.topics.clone();
    let moved = std::mem::replace(entry, Entry::new(TxnRequest::default()));
    let measure = move || (moved.cost(&reader, &topics), moved);

    let (cost, moved) = match stage {
        Stage::Waiting => call.member.resources.decoders.run(call.owner(), measure).await?,
        // Behind the other requests of its owner, the proposal would keep its share unused. The
        // shares already limit these threads.
        Stage::Charged => spawn_blocking(measure).await.map_err(|_| Error::Stopped)?,
    };

    *entry = moved;
    Ok(cost)
}

/// Returns the counted steps to charge for an entry, or 0 if apply counts none.
fn steps_to_reserve(entry: &Entry, cost: Cost) -> u64 {
    if entry.txn().is_none() || cost.counted_steps == 0 {
        return 0;
    }

    // The entry still has the reservation of an earlier attempt.
    let earlier = entry.steps_reserved.unwrap_or(0);
    cost.counted_steps.max(earlier * RESERVATION_GROWTH)
}

/// Returns the largest share that an entry needs of any of the four resources.
fn dominant_share(member: &LocalMember, entry: &Entry, cost: Cost) -> usize {
    let bytes = entry.operation.encoded_len() as u64;
    let growth = cost.growth.max(entry.growth() as u64);

    let of_number = CAPACITY / PROPOSALS_MAX;
    let of_bytes = share(bytes, member.resources.admission.bytes_max);
    let of_growth = share(growth, member.data.space.with(|space| space.pending_growth_max()));
    let of_work = share(cost.steps, STEPS_MAX);
    of_number.max(of_bytes).max(of_growth).max(of_work)
}

/// Returns the memory of a reply. The bytes that it shares with the store need only their pieces.
fn reply_bytes(cost: Cost) -> u64 {
    let value_bytes = cost.bytes.min(FLIGHT_BYTES as u64).max(cost.copied_bytes);
    cost.pairs.saturating_mul(PAIR_BYTES as u64).saturating_add(value_bytes)
}

/// Returns `amount` as a share of [`CAPACITY`], if `whole` is available.
fn share(amount: u64, whole: u64) -> usize {
    let share = amount.saturating_mul(CAPACITY as u64) / whole.max(1);
    usize::try_from(share).unwrap_or(usize::MAX)
}

/// Waits until the caller may propose an entry, and checks the quota. Records the verdict and the
/// reserved steps in the entry. After an error or a cancellation, the entry must not be proposed.
///
/// Returns `None` if the entry must first wait for space. It holds no charge meanwhile, because the
/// small writes need the same budget.
///
/// A request in a session may be a retry of an applied write, which only apply can detect. Such a
/// request is therefore admitted without room in the quota, and apply rejects it if it is new.
pub(super) async fn admit(call: &Call, entry: &mut Entry) -> Result<Option<Charges>, Error> {
    let member = &call.member;
    let owner = call.owner();
    let mut demand = Demand::of(call, entry, Stage::Waiting).await?;

    // The boxes in this function keep the future of every other write small.
    let is_huge_txn = demand.share > CAPACITY && entry.client_txn().is_some();
    if is_huge_txn {
        // Hundreds of ranges can stall all members. One that lags would measure them in old data.
        Box::pin(call.linearize()).await?;
        demand = Demand::of(call, entry, Stage::Waiting).await?;
    } else if *member.data.is_loading.borrow() {
        // The state is discarded until a peer's snapshot is loaded, so the estimate was too low.
        Box::pin(call.catch_up()).await?;
        demand = Demand::of(call, entry, Stage::Waiting).await?;
    }

    // This precedes the charges, so that a slow disk keeps no share from other writes.
    if entry.may_read_files(&member.data.reader) {
        Box::pin(prefetch(call, entry)).await?;
    }

    if let Some(offload) = &call.offload {
        offload.move_to(&member.resources.proposers);
    }

    let charges = match demand.try_reserve(member, owner) {
        Some(charges) => charges,
        None => Box::pin(wait(call, entry, owner, demand)).await?,
    };

    let is_full = match verdict_on(call, entry).await? {
        Verdict::Admitted => false,
        Verdict::Delayed => return Ok(None),
        Verdict::Refused(Refusal::Quota) => true,
        // This is no verdict of the cluster, so a session must not save it as its reply.
        Verdict::Refused(Refusal::Memory) => return Err(Error::MemoryFull),
    };
    let is_over_quota = if entry.copies_values() {
        Box::pin(copies_too_much(call, entry)).await?
    } else {
        has_too_many_leases(member, entry)
    };
    let fits = !is_full && !is_over_quota;
    if !fits && entry.session.is_none() {
        // As in apply. The check of the quota has made the local state current.
        let exists = entry.creates_existing_topic(&member.data.topics);
        return Err(if exists {
            quorate_queue::Error::Exists.into()
        } else {
            Error::QuotaExceeded
        });
    }

    // Apply must not depend on a local quota, so the entry carries this member's verdict.
    entry.is_over_quota = is_over_quota;
    entry.topics_usage_max = entry.grows_topics().then(|| member.data.space.topics_usage_max());
    entry.steps_reserved = charges.steps_reserved;
    Ok(Some(charges))
}

/// Loads the values that an entry needs into the cache. Fails if one is lost, because this member
/// could not apply the entry.
async fn prefetch(call: &Call, entry: &Entry) -> Result<(), Error> {
    let entry = Entry::from(entry.operation.clone());
    let load = move |reader: &Reader| match entry.write() {
        Some(write) => reader.prefetch(write, ReplyMode::Reply, WorkLimit::Bounded),
        None => Ok(()),
    };

    // Most writes need a few values, and must not wait behind the long reads.
    let reader = call.member.data.reader.clone();
    let attempt = move || (reader.until(&Interrupt::after(SHORT_PREFETCH_STEPS_MAX), &load), load);
    let (finished, load) = call.member.resources.loaders.run(call.owner(), attempt).await?;
    if let Some(loaded) = finished {
        return Ok(loaded?);
    }

    // Unlike a loader, a long read ends if its caller leaves, or if it retains too much history.
    Ok(call.read_long(&call.member.data.reader, load).await??)
}

/// Waits for the charges. If the store has outgrown the estimate meanwhile, waits again.
async fn wait(
    call: &Call,
    entry: &mut Entry,
    owner: Owner,
    mut demand: Demand,
) -> Result<Charges, Error> {
    let member = &call.member;
    if demand.reply > 0 {
        // An earlier step of this call may hold a part of the same budget.
        call.delivery().release();
    }

    loop {
        let reservation = member.resources.budgets.responses.reserve(owner, demand.reply);
        let mut reply = member.while_it_may_fit(demand.reply, reservation).await?;
        let mut share = member.resources.admission.budget.reserve(owner, demand.share).await;

        let current = Demand::of(call, entry, Stage::Charged).await?;
        if demand.covers(current) {
            // Earlier takes may have emptied the topic. With their old charges, hundreds of woken
            // consumers would find that out one after another.
            if current.share < demand.share && current.reply <= demand.reply {
                demand = current;
                share.shrink_to(demand.share);
                reply.shrink_to(demand.reply);
            }

            // A prepaid reply needs no charge.
            let reply = if demand.reply > 0 { Some(reply) } else { None };
            return Ok(Charges { _share: share, reply, steps_reserved: demand.steps_reserved });
        }
        demand = current;
    }
}

/// Returns whether the entry grants a lease, although the grantee has too many without keys.
fn has_too_many_leases(member: &LocalMember, entry: &Entry) -> bool {
    let Some(id) = entry.empty_lease_id() else { return false };

    let user = entry.principal.number(|| member.access.auth.view());
    let grantee = Grantee::of(id, user);
    let empty_bytes = member.data.reader.empty_lease_bytes(grantee);
    !member.data.space.with(|space| space.can_grant(empty_bytes))
}

/// Returns whether the values that a transaction copies could exceed the quota by too much.
async fn copies_too_much(call: &Call, entry: &mut Entry) -> Result<bool, Error> {
    // A member that lags would measure old values.
    call.linearize().await?;

    let member = &call.member;
    let members = member.node.members().await?.len() as u64;
    let growth = estimate(call, entry, Stage::Charged).await?.growth;
    Ok(!member.data.space.with(|space| space.can_copy(growth, members)))
}
