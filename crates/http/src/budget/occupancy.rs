//! The holdings that a budget takes back by itself, such as connections and queued lines.
//!
//! Each [`Occupant`] holds one unit, and never waits for it.
//!
//! **Invariants**
//! - Authenticated owners leave a sixteenth of the capacity to anonymous callers. An anonymous
//!   caller therefore always finds a free unit, or another anonymous caller to displace.
//! - No occupant is displaced or dropped under the budget's lock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use super::rule::{Activity, Claim, Party};
use super::{Budget, Owner, State};

/// The ratio of the capacity to the part that authenticated owners leave to anonymous callers.
const ANONYMOUS_DIVISOR: usize = 16;

/// The number of idle occupants that are compared to find the one that was idle the longest.
const IDLE_SAMPLE: usize = 128;

/// The holder of one unit of a [displaceable](Budget::displaceable) budget.
pub trait Occupant: Debug + Send + Sync {
    /// Returns the time of its last use, on any rising scale, or `None` while it is in use. It must
    /// take no lock.
    fn idle_since(&self) -> Option<u64>;

    /// Frees the resource. The budget has already given its unit to another occupant.
    fn displace(&self);
}

/// The unit of an [`Occupant`]. It is released on drop, unless it was displaced before.
#[derive(Debug)]
pub struct Occupancy {
    budget: Budget,
    key: Key,
}

/// The position of an occupant in [`Occupants`].
#[derive(Clone, Copy, Debug)]
struct Key {
    owner: Owner,
    /// The order of its arrival.
    number: u64,
}

/// The occupants of a budget.
#[derive(Debug, Default)]
pub(super) struct Occupants {
    anonymous: Group,
    authenticated: Group,
}

/// The occupants of either the anonymous callers or the authenticated owners.
#[derive(Debug, Default)]
struct Group {
    /// The occupants of each owner, by their numbers. No owner's map is empty.
    by_owner: BTreeMap<Owner, BTreeMap<u64, Arc<dyn Occupant>>>,
    /// The owners, beginning with the largest.
    by_size: BTreeSet<Size>,
    len: usize,
}

/// An entry of [`Group::by_size`]. The order of the fields is the sort order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Size {
    held: Reverse<usize>,
    /// The number of the owner's oldest occupant.
    oldest: u64,
    owner: Owner,
}

impl Budget {
    /// Gives a unit to `occupant`, and displaces another occupant if necessary. Returns `None` if
    /// the rule lets `owner` displace none.
    pub fn occupy(&self, owner: Owner, occupant: Arc<dyn Occupant>) -> Option<Occupancy> {
        let mut state = self.shared.state.lock();

        let victim = if !owner.is_anonymous() && !self.has_vacancy_in(&state) {
            Some(state.occupants.authenticated.victim_of(owner)?)
        } else if state.free == 0 {
            Some(state.occupants.anonymous.oldest_of_largest()?)
        } else {
            None
        };
        let displaced = victim.and_then(|key| state.remove_occupant(key));

        state.counter += 1;
        let key = Key { owner, number: state.counter };
        state.insert_occupant(key, occupant);
        drop(state);

        if let Some(displaced) = displaced {
            displaced.displace();
        }
        Some(Occupancy { budget: self.clone(), key })
    }

    /// Returns true if an authenticated owner can have a unit at no cost to another such owner.
    pub(crate) fn has_vacancy(&self) -> bool {
        self.has_vacancy_in(&self.shared.state.lock())
    }

    fn has_vacancy_in(&self, state: &State) -> bool {
        state.occupants.authenticated.len < self.authenticated_max(state)
    }

    /// Returns the number of units that authenticated owners may hold together.
    fn authenticated_max(&self, state: &State) -> usize {
        let usable = self.capacity() - state.withheld;
        usable - usable.div_ceil(ANONYMOUS_DIVISOR)
    }

    /// Keeps this number of units unused, until the next call. Displaces the occupants that no
    /// longer fit. `units` must be less than the capacity.
    pub(crate) fn withhold(&self, units: usize) {
        let mut state = self.shared.state.lock();
        state.free += state.withheld;
        state.withheld = units;

        let mut displaced = Vec::new();
        loop {
            let Occupants { anonymous, authenticated } = &state.occupants;
            let group = if self.authenticated_max(&state) < authenticated.len {
                authenticated
            } else if state.free < units {
                anonymous
            } else {
                break;
            };

            let key = group.oldest_of_largest().expect("the group exceeds its part");
            displaced.extend(state.remove_occupant(key));
        }

        state.free -= units;
        drop(state);

        for occupant in displaced {
            occupant.displace();
        }
    }
}

impl Occupancy {
    pub(crate) fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Passes an anonymous caller's unit to `owner`, and displaces another occupant if necessary.
    /// Returns false if the rule lets `owner` displace none, or if this occupant was displaced
    /// itself.
    pub(crate) fn transfer(&mut self, owner: Owner) -> bool {
        assert!(self.key.owner.is_anonymous(), "only an anonymous unit changes its owner");
        let mut state = self.budget.shared.state.lock();

        let mut victim = None;
        if !owner.is_anonymous() && !self.budget.has_vacancy_in(&state) {
            victim = state.occupants.authenticated.victim_of(owner);
            if victim.is_none() {
                return false;
            }
        }

        let Some(occupant) = state.remove_occupant(self.key) else { return false };
        let displaced = victim.and_then(|key| state.remove_occupant(key));
        self.key.owner = owner;
        state.insert_occupant(self.key, occupant);
        drop(state);

        if let Some(displaced) = displaced {
            displaced.displace();
        }
        true
    }
}

impl Drop for Occupancy {
    fn drop(&mut self) {
        let mut state = self.budget.shared.state.lock();
        let occupant = state.remove_occupant(self.key);
        state.serve_waiters();

        drop(state);
        drop(occupant);
    }
}

impl State {
    fn insert_occupant(&mut self, key: Key, occupant: Arc<dyn Occupant>) {
        let group = self.occupants.group_of(key.owner);
        group.update(key.owner, |occupants| occupants.insert(key.number, occupant));
        self.free -= 1;
    }

    /// Frees the unit of an occupant. Returns `None` if it was displaced before.
    fn remove_occupant(&mut self, key: Key) -> Option<Arc<dyn Occupant>> {
        let group = self.occupants.group_of(key.owner);
        let occupant = group.update(key.owner, |occupants| occupants.remove(&key.number))?;
        self.free += 1;
        Some(occupant)
    }
}

impl Occupants {
    fn group_of(&mut self, owner: Owner) -> &mut Group {
        if owner.is_anonymous() { &mut self.anonymous } else { &mut self.authenticated }
    }
}

impl Group {
    /// Changes the occupants of an owner, and updates the length and the index to match.
    fn update<T>(
        &mut self,
        owner: Owner,
        change: impl FnOnce(&mut BTreeMap<u64, Arc<dyn Occupant>>) -> T,
    ) -> T {
        let occupants = self.by_owner.entry(owner).or_default();
        if let Some(size) = Size::of(owner, occupants) {
            self.by_size.remove(&size);
        }

        self.len -= occupants.len();
        let result = change(occupants);
        self.len += occupants.len();

        if let Some(size) = Size::of(owner, occupants) {
            self.by_size.insert(size);
        } else {
            self.by_owner.remove(&owner);
        }
        result
    }

    /// Returns the anonymous caller that gives way. Activity protects no anonymous caller, because
    /// anybody can feign it. The order of age leaves each newcomer as much time as possible to log
    /// in.
    fn oldest_of_largest(&self) -> Option<Key> {
        let largest = self.by_size.first()?;
        Some(Key { owner: largest.owner, number: largest.oldest })
    }

    /// Returns the authenticated occupant that gives way to `owner`, if any.
    fn victim_of(&self, owner: Owner) -> Option<Key> {
        let held = self.by_owner.get(&owner).map_or(0, BTreeMap::len);
        let owners = self.by_owner.len() + usize::from(held == 0);
        let claimant = Party { owner, held };
        let claim = Claim { claimant, amount: 1, fair_share: self.len.div_ceil(owners) };

        self.idle_victim(claim).or_else(|| self.busy_victim(claim))
    }

    /// Returns an idle occupant that `claim` displaces: of the largest owner, the one idle longest.
    fn idle_victim(&self, claim: Claim) -> Option<Key> {
        let is_displaced = |size: &&Size| claim.displaces(size.party(), Activity::Idle);
        let holders = self.by_size.iter().take_while(is_displaced);

        let idle = holders.flat_map(|size| {
            self.by_owner[&size.owner].iter().filter_map(|(&number, occupant)| {
                let rank = (size.held, occupant.idle_since()?);
                Some((rank, Key { owner: size.owner, number }))
            })
        });
        let (_, key) = idle.take(IDLE_SAMPLE).min_by_key(|(rank, _)| *rank)?;
        Some(key)
    }

    /// Returns the newest occupant of the largest owner, if `claim` displaces it. The newest one
    /// has the least to lose.
    fn busy_victim(&self, claim: Claim) -> Option<Key> {
        let largest = self.by_size.first()?;
        if !claim.displaces(largest.party(), Activity::Busy) {
            return None;
        }

        let (&number, _) = self.by_owner[&largest.owner].last_key_value()?;
        Some(Key { owner: largest.owner, number })
    }
}

impl Size {
    /// Returns the entry of an owner, unless it has no occupants.
    fn of(owner: Owner, occupants: &BTreeMap<u64, Arc<dyn Occupant>>) -> Option<Self> {
        let (&oldest, _) = occupants.first_key_value()?;
        Some(Self { held: Reverse(occupants.len()), oldest, owner })
    }

    fn party(self) -> Party {
        let Reverse(held) = self.held;
        Party { owner: self.owner, held }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use proptest::collection::vec;
    use proptest::option::weighted;
    use proptest::prelude::*;

    use super::*;

    const CAPACITY: usize = 18;
    const FOR_ANONYMOUS: usize = 2;

    #[derive(Debug)]
    struct Guest {
        idle_since: Option<u64>,
        is_displaced: AtomicBool,
    }

    impl Occupant for Guest {
        fn idle_since(&self) -> Option<u64> {
            self.idle_since
        }

        fn displace(&self) {
            assert!(!self.is_displaced.swap(true, Ordering::Relaxed), "it was displaced twice");
        }
    }

    struct Entry {
        owner: Owner,
        guest: Arc<Guest>,
        occupancy: Occupancy,
    }

    /// The rule as the guide states it, over a plain list in the order of arrival.
    #[derive(Default)]
    struct Model {
        entries: Vec<Entry>,
    }

    impl Model {
        fn held(&self, owner: Owner) -> usize {
            self.entries.iter().filter(|entry| entry.owner == owner).count()
        }

        fn users(&self) -> impl Iterator<Item = &Entry> {
            self.entries.iter().filter(|entry| !entry.owner.is_anonymous())
        }

        fn is_full_for(&self, owner: Owner) -> bool {
            !owner.is_anonymous() && self.users().count() == CAPACITY - FOR_ANONYMOUS
        }

        /// Returns the positions of the occupants among which a user must choose.
        fn victims_of_user(&self, user: Owner) -> Vec<usize> {
            let owners: BTreeSet<_> = self.users().map(|entry| entry.owner).chain([user]).collect();
            let rank = |entry: &Entry| {
                let held = self.held(entry.owner);
                let is_idle = entry.guest.idle_since.is_some();
                let is_above_share = CAPACITY - FOR_ANONYMOUS <= held * owners.len();
                let lead_min = if is_idle { 0 } else { 2 };
                let gives_way = is_above_share && self.held(user) + lead_min <= held;
                let rank = (!is_idle, Reverse(held), entry.guest.idle_since);
                (gives_way && !entry.owner.is_anonymous()).then_some(rank)
            };

            let Some(best) = self.entries.iter().filter_map(rank).min() else { return Vec::new() };
            (0..self.entries.len()).filter(|&at| rank(&self.entries[at]) == Some(best)).collect()
        }

        fn oldest_of_largest_anonymous(&self) -> usize {
            let anonymous = (0..CAPACITY).filter(|&at| self.entries[at].owner.is_anonymous());
            anonymous.min_by_key(|&at| Reverse(self.held(self.entries[at].owner))).unwrap()
        }

        /// Asserts that one of `victims` was displaced, unless the list is empty, and removes it.
        fn expect_displaced(&mut self, victims: &[usize]) {
            let is_displaced =
                |at: &usize| self.entries[*at].guest.is_displaced.load(Ordering::Relaxed);
            let displaced: Vec<_> = (0..self.entries.len()).filter(is_displaced).collect();
            assert_eq!(displaced.len(), victims.len().min(1));

            for at in displaced {
                assert!(victims.contains(&at), "{at} is not among {victims:?}");
                self.entries.remove(at);
            }
        }

        fn arrive(&mut self, budget: &Budget, owner: Owner, idle_since: Option<u64>) {
            let is_full = self.is_full_for(owner);
            let victims = if is_full {
                self.victims_of_user(owner)
            } else if self.entries.len() == CAPACITY {
                vec![self.oldest_of_largest_anonymous()]
            } else {
                Vec::new()
            };

            let guest = Arc::new(Guest { idle_since, is_displaced: AtomicBool::new(false) });
            let occupancy = budget.occupy(owner, guest.clone());
            assert_eq!(occupancy.is_none(), is_full && victims.is_empty());

            self.expect_displaced(&victims);
            self.entries.extend(occupancy.map(|occupancy| Entry { owner, guest, occupancy }));
        }

        fn transfer_anonymous(&mut self, owner: Owner) {
            let is_anonymous = |entry: &Entry| entry.owner.is_anonymous();
            let Some(at) = self.entries.iter().rposition(is_anonymous) else { return };
            let is_full = self.is_full_for(owner);
            let victims = if is_full { self.victims_of_user(owner) } else { Vec::new() };

            let is_moved = self.entries[at].occupancy.transfer(owner);
            assert_eq!(is_moved, !is_full || !victims.is_empty());
            if is_moved {
                self.entries[at].owner = owner;
            }
            self.expect_displaced(&victims);
        }
    }

    fn owners() -> impl Strategy<Value = Owner> {
        prop_oneof![
            3 => Just(Owner::User(0)),
            3 => (1..4_u64).prop_map(Owner::User),
            1 => any::<u64>().prop_map(Owner::Connection),
            3 => (0..3_u64).prop_map(Owner::Unidentified),
        ]
    }

    proptest! {
        #[test]
        fn displacement_agrees_with_a_model(
            steps in vec((0..8, owners(), weighted(0.2, 0..9_u64), 0..99_usize), 0..200),
        ) {
            let budget = Budget::displaceable(CAPACITY);
            let mut model = Model::default();

            for (action, owner, idle_since, position) in steps {
                match action {
                    0 if !model.entries.is_empty() => {
                        model.entries.remove(position % model.entries.len());
                    }
                    1 | 2 => model.transfer_anonymous(owner),
                    _ => model.arrive(&budget, owner, idle_since),
                }
                prop_assert_eq!(budget.shared.state.lock().free, CAPACITY - model.entries.len());
            }

            drop(model);
            let Occupants { anonymous, authenticated } = &budget.shared.state.lock().occupants;
            for group in [anonymous, authenticated] {
                prop_assert!(group.by_owner.is_empty() && group.by_size.is_empty());
            }
        }
    }
}
