//! A resource that clients share fairly, such as memory, threads or connections.
//!
//! **The rule.** If the resource is exhausted, an authenticated owner displaces a larger one that
//! is above its fair share, idle holdings first. Anonymous callers displace only anonymous callers.
//!
//! A budget takes an [`Occupancy`] back by itself. It cannot do that with a [`Charge`], whose
//! holder must end once it is [contended](Budget::contended) or
//! [displaced](Charge::is_displaced). A reservation that does not fit waits in its owner's queue,
//! and a freed amount goes to the smallest holder. Equal holders take turns.
//!
//! If all holdings can give way, a sole owner may use the [whole](Budget::displaceable) capacity.
//! Others, such as watchers, can only be refused. [Their budget](Budget::new) keeps room instead:
//!
//! - **An owner holds at most as much as it leaves free.** One owner thus gets half of the
//!   capacity, and each further one still finds room (Choudhury and Hahne, "Dynamic queue length
//!   thresholds for shared-memory packet switches").
//! - **One charge at a time is exempt.** The waiting owners take turns to receive this exemption,
//!   except for anonymous callers. A reservation is therefore served even if it exceeds the
//!   capacity, as long as the member has the memory for it ([`Budget::limit_exemption`]). The
//!   amount in use is at most the capacity plus the largest reservation.

mod occupancy;
mod rule;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_net::RemoteAddress;
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use self::occupancy::Occupants;
pub use self::occupancy::{Occupancy, Occupant};
use self::rule::{Activity, Claim, Party};

/// The interval at which a stalled holder compares its share with those of the waiting owners.
const CONTENTION_INTERVAL: Duration = Duration::from_millis(500);

/// The ratio of the capacity to the amount that lasting charges leave for the others.
const HEADROOM_DIVISOR: usize = 8;

/// The party that holds a charge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Owner {
    /// A user, on all connections. The number is a hash of the name.
    User(u64),
    /// A connection while users are disabled. The number is a hash of its address.
    Connection(u64),
    /// All callers without a user, while users are enabled.
    Anonymous,
    /// A group of connections on which no caller is known yet. The number is a hash of its address.
    Unidentified(u64),
    /// The member's own tasks.
    #[default]
    Member,
}

impl Owner {
    /// Returns the owner that stands for the user with this name.
    pub fn user(name: &str) -> Self {
        Self::User(hash(name))
    }

    /// Returns the owner that stands for the connection from this address.
    pub fn connection(address: RemoteAddress) -> Self {
        Self::Connection(hash(address))
    }

    /// Returns the owner that stands for the anonymous callers with this origin.
    pub fn unidentified(origin: impl Hash) -> Self {
        Self::Unidentified(hash(origin))
    }

    /// Returns true if the owner has not proved that it may use the member.
    pub fn is_anonymous(self) -> bool {
        match self {
            Self::Anonymous | Self::Unidentified(_) => true,
            Self::User(_) | Self::Connection(_) | Self::Member => false,
        }
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The budgets for the memory of client calls, in bytes.
///
/// A call acquires them in the order of the fields, and never waits for a budget that it holds.
#[derive(Clone, Debug)]
pub struct Budgets {
    /// The state of open calls, watchers and waiters.
    pub streams: Budget,
    /// The requests that are being received or executed.
    pub requests: Budget,
    /// The responses that are being built or sent.
    pub responses: Budget,
}

/// A fair, weighted semaphore. Clones refer to the same budget.
#[derive(Clone, Debug)]
pub struct Budget {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// The signal that the first owner has begun to wait.
    shortage: Notify,
    /// The amount that lasting charges leave for the others.
    headroom: usize,
    capacity: usize,
}

#[derive(Debug, Default)]
struct State {
    /// True if an owner need not leave anything free, and no exemption exists.
    is_displaceable: bool,
    /// The part of the capacity that no owner holds.
    free: usize,
    /// The part of the capacity that is neither free nor held, after [`Budget::withhold`].
    withheld: usize,
    /// The amount that the exemption covers, or 0 while no charge holds it.
    exempt: usize,
    /// The largest amount that the exemption may cover.
    exempt_max: usize,
    /// The sum of all amounts that were ever granted.
    granted: u64,
    /// The owners that hold something or wait.
    holdings: BTreeMap<Owner, Holding>,
    /// The waiting owners, beginning with the one that needs the least.
    by_need: BTreeSet<Need>,
    /// The waiting owners, in the order in which they receive the exemption.
    by_turn: BTreeMap<u64, Owner>,
    occupants: Occupants,
    /// The last number that was issued to a ticket, a turn or an occupant.
    counter: u64,
}

/// An entry of [`State::by_need`]. The order of the fields is the sort order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Need {
    /// The free amount at which the owner's first waiter fits, if it must leave room.
    free: usize,
    turn: u64,
    owner: Owner,
}

/// The holdings and the waiters of one owner.
#[derive(Debug, Default)]
struct Holding {
    /// The part of the capacity that the owner holds. It excludes the exemption.
    held: usize,
    /// The waiters by their tickets.
    queue: BTreeMap<u64, Waiter>,
    /// The owner's key in [`State::by_turn`], while it waits.
    turn: Option<u64>,
    /// The number of waiters that were served.
    served: u64,
}

/// A reservation that does not fit yet.
#[derive(Debug)]
struct Waiter {
    amount: usize,
    grant: oneshot::Sender<Grant>,
}

/// The part of a budget that a charge holds.
#[derive(Clone, Copy, Debug, Default)]
struct Grant {
    /// The amount that is taken from the capacity.
    counted: usize,
    /// The amount that the exemption covers, or 0.
    exempt: usize,
}

/// Returns the free amount at which an owner that holds `held` may take `amount` more.
fn free_needed(held: usize, amount: usize) -> usize {
    // The owner takes `amount`, and must then leave `held + amount` free.
    held.saturating_add(amount.saturating_mul(2))
}

impl Holding {
    /// Returns the amount of the first waiter.
    fn first_amount(&self) -> Option<usize> {
        let (_, waiter) = self.queue.first_key_value()?;
        Some(waiter.amount)
    }

    /// Returns the free amount at which the first waiter fits.
    fn free_needed(&self) -> Option<usize> {
        Some(free_needed(self.held, self.first_amount()?))
    }
}

impl State {
    /// Changes a holding, and updates the free amount and the indexes to match.
    fn update<T>(&mut self, owner: Owner, change: impl FnOnce(&mut Holding) -> T) -> T {
        let holding = self.holdings.entry(owner).or_default();
        let held_before = holding.held;
        let need_before = holding.free_needed().zip(holding.turn);

        let result = change(holding);
        self.free = self.free + held_before - holding.held;
        self.granted = self.granted.wrapping_add(holding.held.saturating_sub(held_before) as u64);

        if let Some((free, turn)) = need_before {
            self.by_need.remove(&Need { free, turn, owner });
            self.by_turn.remove(&turn);
        }

        if let Some(free) = holding.free_needed() {
            // The owner waits. It keeps its turn, or else receives the last one.
            let turn = *holding.turn.get_or_insert_with(|| {
                self.counter += 1;
                self.counter
            });
            self.by_need.insert(Need { free, turn, owner });
            self.by_turn.insert(turn, owner);
        } else {
            // The owner does not wait, so it needs a holding only while it holds something.
            holding.turn = None;
            if holding.held == 0 {
                self.holdings.remove(&owner);
            }
        }

        result
    }

    fn held(&self, owner: Owner) -> usize {
        self.holdings.get(&owner).map_or(0, |holding| holding.held)
    }

    /// Returns the number of served waiters of an owner that still waits.
    fn served(&self, owner: Owner) -> u64 {
        self.holdings.get(&owner).map_or(0, |holding| holding.served)
    }

    /// Returns the claim of a waiting owner to a budget of this capacity.
    fn claim_of(&self, owner: Owner, capacity: usize) -> Claim {
        let holding = &self.holdings[&owner];

        // If the owners must leave room, that room is as large as the share of each.
        let shares = self.holdings.len() + usize::from(!self.is_displaceable);
        Claim {
            claimant: Party { owner, held: holding.held },
            amount: holding.first_amount().unwrap_or(0),
            fair_share: capacity / shares,
        }
    }

    fn has_waiters(&self) -> bool {
        !self.by_turn.is_empty()
    }

    /// Takes `amount` from the capacity. Returns false if it does not fit.
    fn try_take(&mut self, owner: Owner, amount: usize) -> bool {
        self.try_take_leaving(owner, amount, 0)
    }

    /// Takes `amount` as if the capacity were smaller by `headroom`.
    fn try_take_leaving(&mut self, owner: Owner, amount: usize, headroom: usize) -> bool {
        let free = self.free.saturating_sub(headroom);
        let is_displaceable = self.is_displaceable;
        self.update(owner, |holding| {
            let needed = if is_displaceable { amount } else { free_needed(holding.held, amount) };
            let fits = amount == 0 || needed <= free;
            if fits {
                holding.held += amount;
            }
            fits
        })
    }

    /// Releases a grant, and serves the waiters that now fit.
    fn release(&mut self, owner: Owner, grant: Grant) {
        self.update(owner, |holding| holding.held -= grant.counted);
        self.exempt -= grant.exempt;
        self.serve_waiters();
    }

    /// Serves all waiters that fit into the capacity, and one more if the exemption is unused.
    fn serve_waiters(&mut self) {
        // If the smallest need does not fit, no other does.
        while let Some(&smallest) = self.by_need.first() {
            if self.fits(smallest) {
                self.serve_first_waiter(smallest.owner, false);
            } else if let Some(owner) = self.next_to_exempt() {
                self.serve_first_waiter(owner, true);
            } else {
                return;
            }
        }
    }

    /// Returns true if the first waiter of an owner fits into the capacity.
    fn fits(&self, need: Need) -> bool {
        if !self.is_displaceable {
            return need.free <= self.free;
        }
        self.holdings[&need.owner].first_amount().is_some_and(|amount| amount <= self.free)
    }

    /// Returns the next owner that may receive the exemption.
    fn next_to_exempt(&self) -> Option<Owner> {
        if self.exempt > 0 || self.is_displaceable {
            return None;
        }

        // An owner whose waiter is too large keeps its turn, but lets the others pass.
        let fits = |owner: &Owner| {
            self.holdings[owner].first_amount().is_some_and(|amount| amount <= self.exempt_max)
        };
        self.by_turn.values().copied().filter(|owner| !owner.is_anonymous()).find(fits)
    }

    /// Grants the amount of an owner's first waiter, from the exemption or from the capacity.
    fn serve_first_waiter(&mut self, owner: Owner, is_exempt: bool) {
        let grant = self.update(owner, |holding| {
            let (_, waiter) = holding.queue.pop_first().expect("a waiting owner has a waiter");

            // The owner has used its turn. If it still waits, `update` gives it the last one.
            holding.turn = None;
            holding.served += 1;

            let grant = if is_exempt {
                Grant { counted: 0, exempt: waiter.amount }
            } else {
                holding.held += waiter.amount;
                Grant { counted: waiter.amount, exempt: 0 }
            };

            // This cannot fail, because a `Ticket` removes its waiter before it drops the receiver.
            waiter.grant.send(grant).ok();
            grant
        });

        self.exempt += grant.exempt;
        self.granted = self.granted.wrapping_add(grant.exempt as u64);
    }
}

impl Budget {
    /// Creates a budget for holdings that may not give way. Each owner leaves room for the others.
    pub fn new(capacity: usize) -> Self {
        Self::of_kind(capacity, false)
    }

    /// Creates a budget for holdings that give way or end soon, such as connections or turns on a
    /// thread. A sole owner may use all of it. It has no exemption, so no amount may exceed it.
    pub fn displaceable(capacity: usize) -> Self {
        Self::of_kind(capacity, true)
    }

    fn of_kind(capacity: usize, is_displaceable: bool) -> Self {
        let state =
            State { is_displaceable, free: capacity, exempt_max: usize::MAX, ..State::default() };
        let shared = Shared {
            state: Mutex::new(state),
            shortage: Notify::new(),
            headroom: capacity / HEADROOM_DIVISOR,
            capacity,
        };
        Self { shared: Arc::new(shared) }
    }

    /// Returns the amount that the owners share, without the exemption.
    pub fn capacity(&self) -> usize {
        self.shared.capacity
    }

    /// Returns the amount that is held beside the capacity.
    pub fn exempt(&self) -> usize {
        self.shared.state.lock().exempt
    }

    /// Returns the sum of all amounts that were ever granted, including the exempt ones.
    pub fn granted(&self) -> u64 {
        self.shared.state.lock().granted
    }

    /// Sets the largest amount that the exemption may cover. A larger reservation waits, and a
    /// larger charge must end.
    pub fn limit_exemption(&self, amount: usize) {
        let mut state = self.shared.state.lock();
        state.exempt_max = amount;
        state.serve_waiters();
    }

    /// Returns true if the exemption could cover `amount` now.
    pub fn can_exempt(&self, amount: usize) -> bool {
        amount <= self.shared.state.lock().exempt_max
    }

    /// Returns true if less than half of the capacity is free. One owner alone cannot cause that.
    pub(crate) fn is_crowded(&self) -> bool {
        self.shared.state.lock().free < self.capacity() / 2
    }

    /// Reserves `amount` if it fits now. The exemption is not used.
    pub fn try_reserve(&self, owner: Owner, amount: usize) -> Option<Charge> {
        // An empty charge always fits, and needs no lock.
        if amount > 0 {
            let is_taken = self.shared.state.lock().try_take(owner, amount);
            if !is_taken {
                return None;
            }
        }
        Some(self.charge(owner, Grant { counted: amount, exempt: 0 }))
    }

    /// Reserves `amount` for something that may last indefinitely, such as a watcher. Such charges
    /// leave room for short calls, also for those of their own owner.
    pub fn try_reserve_lasting(&self, owner: Owner, amount: usize) -> Option<Charge> {
        let mut charge = self.charge(owner, Grant::default());
        let fits = charge.try_grow_lasting(amount);
        fits.then_some(charge)
    }

    /// Reserves `amount`, and waits for its turn if necessary. Cancelling it loses only the turn.
    pub async fn reserve(&self, owner: Owner, amount: usize) -> Charge {
        if let Some(charge) = self.try_reserve(owner, amount) {
            return charge;
        }

        let mut ticket = self.enqueue(owner, amount);
        let grant = (&mut ticket.grant).await.expect("only its ticket cancels a waiter");
        self.charge(owner, grant)
    }

    /// Reserves `amount` like [`Self::reserve`]. Returns `None` once the owner's queue has not
    /// advanced for a whole `period`. A long queue of its own therefore fails no owner.
    pub(crate) async fn reserve_unless_stuck(
        &self,
        owner: Owner,
        amount: usize,
        period: Duration,
    ) -> Option<Charge> {
        let mut ticket = self.enqueue(owner, amount);
        loop {
            let served = self.shared.state.lock().served(owner);
            if let Ok(grant) = timeout(period, &mut ticket.grant).await {
                return Some(self.charge(owner, grant.expect("only its ticket cancels a waiter")));
            }
            if self.shared.state.lock().served(owner) == served {
                return None;
            }
        }
    }

    /// Completes once a waiting owner has a claim to `charge`, whose holder makes no progress.
    pub async fn contended(&self, charge: &Charge) {
        self.until(|| charge.is_contended()).await;
    }

    /// Completes once `charge` [is displaced](Charge::is_displaced).
    pub async fn displaced(&self, charge: &Charge) {
        self.until(|| charge.is_displaced()).await;
    }

    /// Completes once `is_claimed` returns true, which it does only during a shortage.
    async fn until(&self, is_claimed: impl Fn() -> bool) {
        loop {
            // Subscribe before the checks, so that a shortage that begins after them is not lost.
            let shortage = self.shared.shortage.notified();
            if is_claimed() {
                return;
            }

            // Only the start of a shortage is signalled. During one, the claims must be polled.
            let has_waiters = self.shared.state.lock().has_waiters();
            if has_waiters {
                sleep(CONTENTION_INTERVAL).await;
            } else {
                shortage.await;
            }
        }
    }

    /// Appends a waiter to the queue of `owner`.
    fn enqueue(&self, owner: Owner, amount: usize) -> Ticket<'_> {
        let (sender, receiver) = oneshot::channel();
        let waiter = Waiter { amount, grant: sender };

        let mut state = self.shared.state.lock();
        let had_waiters = state.has_waiters();
        state.counter += 1;
        let number = state.counter;
        state.update(owner, |holding| holding.queue.insert(number, waiter));

        // The exemption may serve the new waiter at once, and then there is no shortage.
        state.serve_waiters();
        if !had_waiters && state.has_waiters() {
            self.shared.shortage.notify_waiters();
        }

        Ticket { budget: self, owner, number, grant: receiver }
    }

    /// Returns the charge for a grant that the state already records.
    fn charge(&self, owner: Owner, grant: Grant) -> Charge {
        Charge { budget: self.clone(), owner, grant }
    }
}

/// A waiter's handle. Dropping it removes the waiter, or returns a grant that was not received.
struct Ticket<'a> {
    budget: &'a Budget,
    owner: Owner,
    /// The waiter's key in [`Holding::queue`].
    number: u64,
    grant: oneshot::Receiver<Grant>,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut state = self.budget.shared.state.lock();
        state.update(self.owner, |holding| holding.queue.remove(&self.number));

        // Even an empty release is needed, because the owner's next waiter may fit.
        let unreceived = self.grant.try_recv().unwrap_or_default();
        state.release(self.owner, unreceived);
    }
}

/// A reserved amount, which is released on drop.
#[derive(Debug)]
pub struct Charge {
    budget: Budget,
    owner: Owner,
    grant: Grant,
}

impl Charge {
    /// Returns the reserved amount.
    pub fn amount(&self) -> usize {
        self.grant.counted + self.grant.exempt
    }

    /// Reserves `amount` more. Returns false if that does not fit now.
    pub(crate) fn try_grow(&mut self, amount: usize) -> bool {
        self.try_grow_leaving(amount, 0)
    }

    /// Reserves `amount` more, like [`Budget::try_reserve_lasting`].
    pub fn try_grow_lasting(&mut self, amount: usize) -> bool {
        let headroom = self.budget.shared.headroom;
        self.try_grow_leaving(amount, headroom)
    }

    fn try_grow_leaving(&mut self, amount: usize, headroom: usize) -> bool {
        let fits = self.budget.shared.state.lock().try_take_leaving(self.owner, amount, headroom);
        if fits {
            self.grant.counted += amount;
        }
        fits
    }

    /// Releases all but `amount`. An exempt charge gives up the exemption if the rest fits.
    pub fn shrink_to(&mut self, amount: usize) {
        if self.amount() <= amount {
            return;
        }
        let mut state = self.budget.shared.state.lock();

        // The exemption may still cover a part of `amount`. Try to move that part to the capacity.
        let still_exempt = amount.saturating_sub(self.grant.counted);
        if still_exempt > 0 {
            let is_moved = state.try_take(self.owner, still_exempt);
            if !is_moved {
                state.exempt = still_exempt;
                self.grant.exempt = still_exempt;
                return;
            }
        }

        let surplus =
            Grant { counted: self.grant.counted.saturating_sub(amount), exempt: self.grant.exempt };
        state.release(self.owner, surplus);
        self.grant = Grant { counted: amount, exempt: 0 };
    }

    /// Returns true if this charge holds the exemption, which can no longer cover it.
    pub(crate) fn is_too_large(&self) -> bool {
        self.is_exempt() && !self.budget.can_exempt(self.grant.exempt)
    }

    /// Returns true if a waiting owner has a claim to this charge, should it make no progress.
    ///
    /// An owner has a claim to the exemption, to its own charges, and to those of a larger holder.
    pub(crate) fn is_contended(&self) -> bool {
        self.is_claimed(Activity::Stalled, true)
    }

    /// Returns true if an owner other than its own has such a claim to this charge.
    pub fn is_contended_by_others(&self) -> bool {
        self.is_claimed(Activity::Stalled, false)
    }

    /// Returns true if this charge must give way even though it is in use. Its owner is then a
    /// anonymous caller or above its fair share, and a smaller one waits.
    pub fn is_displaced(&self) -> bool {
        self.is_claimed(Activity::Busy, false)
    }

    fn is_claimed(&self, activity: Activity, by_own_waiters: bool) -> bool {
        if self.amount() == 0 {
            return false;
        }

        // The exemption is beyond any share.
        let state = self.budget.shared.state.lock();
        let held = if self.is_exempt() { usize::MAX } else { state.held(self.owner) };
        let holder = Party { owner: self.owner, held };

        state.by_turn.values().any(|&waiting| {
            if waiting == self.owner {
                return by_own_waiters;
            }
            state.claim_of(waiting, self.budget.capacity()).displaces(holder, activity)
        })
    }

    fn is_exempt(&self) -> bool {
        self.grant.exempt > 0
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if self.amount() > 0 {
            self.budget.shared.state.lock().release(self.owner, self.grant);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    const A: Owner = Owner::User(1);
    const B: Owner = Owner::User(2);
    const C: Owner = Owner::User(3);

    fn take_all(budget: &Budget, owner: Owner) -> Vec<Charge> {
        from_fn(|| budget.try_reserve(owner, 10)).collect()
    }

    fn exempt(budget: &Budget, owner: Owner) -> Charge {
        budget.reserve(owner, usize::MAX).now_or_never().unwrap()
    }

    fn assert_unused(budget: &Budget, capacity: usize) {
        let state = budget.shared.state.lock();
        assert_eq!(state.free, capacity);
        assert_eq!(state.exempt, 0);
        assert!(state.holdings.is_empty());
        assert!(state.by_need.is_empty());
        assert!(state.by_turn.is_empty());
    }

    #[test]
    fn each_owner_takes_half_of_what_the_others_leave() {
        let budget = Budget::new(800);
        let charges = [A, B, C].map(|owner| take_all(&budget, owner));
        assert_eq!(charges.each_ref().map(Vec::len), [40, 20, 10]);

        drop(charges);
        assert_unused(&budget, 800);
    }

    #[test]
    fn lasting_charges_leave_capacity_for_the_short_calls_of_their_owner() {
        let budget = Budget::new(800);
        let lasting: Vec<_> = from_fn(|| budget.try_reserve_lasting(A, 10)).collect();
        assert_eq!(lasting.len(), 35);
        assert_eq!(take_all(&budget, A).len(), 5);
    }

    #[test]
    fn a_reservation_waits_for_the_memory_of_its_exemption_and_lets_others_pass() {
        let budget = Budget::new(100);
        budget.limit_exemption(500);
        let mut large = pin!(budget.reserve(A, 501));
        assert!(large.as_mut().now_or_never().is_none());
        drop(budget.reserve(B, 500).now_or_never().unwrap());

        budget.limit_exemption(501);
        let large = large.now_or_never().unwrap();
        assert!(!large.is_too_large());

        budget.limit_exemption(500);
        assert!(large.is_too_large());

        drop(large);
        assert_unused(&budget, 100);
    }

    #[test]
    fn a_freed_amount_goes_to_the_smallest_holder() {
        let budget = Budget::new(400);
        let _exempt = exempt(&budget, C);
        let mut held = take_all(&budget, A);

        let mut large = pin!(budget.reserve(A, 20));
        let mut small = pin!(budget.reserve(B, 105));
        assert!((&mut large).now_or_never().is_none());
        assert!((&mut small).now_or_never().is_none());

        held.pop();
        let granted = small.now_or_never();
        assert!(granted.is_some());
        assert!(large.now_or_never().is_none());
    }

    #[test]
    fn owners_take_turns_to_exceed_the_capacity() {
        let budget = Budget::new(100);
        let mut holder = exempt(&budget, A);
        let mut waiters = [A, A, B].map(|owner| Box::pin(budget.reserve(owner, 1000)));
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        assert!(budget.try_reserve(A, 50).is_some());

        for next in [0, 2, 1] {
            drop(holder);
            holder = (&mut waiters[next]).now_or_never().unwrap();
        }
    }

    #[test]
    fn an_anonymous_caller_gets_no_exemption_and_has_no_claim_to_a_user() {
        let budget = Budget::new(100);
        let held = take_all(&budget, A);
        let mut anonymous = pin!(budget.reserve(Owner::Anonymous, 40));
        assert!(anonymous.as_mut().now_or_never().is_none());

        let exempt = exempt(&budget, B);
        assert!(!exempt.is_contended());
        assert!(!held[0].is_contended());

        drop(held);
        assert!(anonymous.now_or_never().is_some());
    }

    #[test]
    fn a_sole_owner_uses_all_that_is_displaceable_until_another_waits() {
        let budget = Budget::displaceable(50);
        let small = budget.try_reserve(C, 10).unwrap();
        let mut large = take_all(&budget, A);
        assert_eq!(large.len(), 4);

        let mut own = pin!(budget.reserve(A, 10));
        assert!(own.as_mut().now_or_never().is_none());
        assert!(!large[0].is_displaced());

        let mut other = pin!(budget.reserve(B, 10));
        assert!(other.as_mut().now_or_never().is_none());
        assert!(large[0].is_displaced());
        assert!(!small.is_displaced());

        large.pop();
        let granted = other.now_or_never();
        assert!(granted.is_some());
        assert!(own.now_or_never().is_none());
    }

    #[test]
    fn equal_holders_and_anonymous_callers_take_turns() {
        let budget = Budget::displaceable(1);
        let mut holder = budget.try_reserve(A, 1).unwrap();
        let owners = [A, A, Owner::Anonymous, Owner::Anonymous, B];
        let mut waiters = owners.map(|owner| Box::pin(budget.reserve(owner, 1)));
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));

        for next in [0, 2, 4, 1, 3] {
            drop(holder);
            holder = (&mut waiters[next]).now_or_never().unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_reservation_fails_only_once_its_queue_is_stuck() {
        let budget = Budget::new(0);
        let period = Duration::from_secs(10);
        let hold = async |seconds| {
            let charge = budget.reserve_unless_stuck(A, 1, period).await;
            if charge.is_some() {
                sleep(Duration::from_secs(seconds)).await;
            }
            charge.is_some()
        };

        let served = futures_util::future::join_all([7, 7, 7, 60, 7, 7].map(hold)).await;
        assert_eq!(served, [true, true, true, true, false, false]);
        assert_unused(&budget, 0);
    }

    #[test]
    fn a_cancelled_waiter_keeps_nothing() {
        let budget = Budget::new(100);
        let holder = exempt(&budget, A);
        let mut waiters = [B, C].map(|owner| Box::pin(budget.reserve(owner, 1000)));
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));

        let [granted, waiting] = waiters;
        drop((holder, waiting, granted));
        assert_unused(&budget, 100);
    }

    #[test]
    fn shrinking_frees_the_exemption_once_the_rest_fits() {
        let budget = Budget::new(100);
        let mut holder = exempt(&budget, A);
        let mut waiter = Box::pin(budget.reserve(B, 1000));

        holder.shrink_to(51);
        assert!((&mut waiter).now_or_never().is_none());

        holder.shrink_to(40);
        assert!(waiter.now_or_never().is_some());
        assert!(holder.try_grow(10));
        assert!(!holder.try_grow(1));

        holder.shrink_to(5);
        assert_eq!(budget.shared.state.lock().free, 95);

        drop(holder);
        assert_unused(&budget, 100);
    }

    #[tokio::test]
    async fn a_greedy_owner_has_no_claim_to_a_smaller_holder() {
        let budget = Budget::new(400);
        let exempt = exempt(&budget, C);
        let small = budget.try_reserve(B, 10).unwrap();
        let large = take_all(&budget, A);

        let mut contended = pin!(budget.contended(&large[0]));
        assert!((&mut contended).now_or_never().is_none());

        let mut waiter = pin!(budget.reserve(A, 10));
        assert!((&mut waiter).now_or_never().is_none());
        assert!(contended.now_or_never().is_some());
        assert!(exempt.is_contended());
        assert!(!small.is_contended());
    }
}
