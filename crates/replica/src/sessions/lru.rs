//! An LRU table of sessions, indexed by client ID.
//!
//! Every command looks up one session and marks it as the most recently used. Sessions are stored
//! in fixed *slots*, which form a doubly linked list from oldest to newest.
//!
//! A small cache of *hints* maps the hash of a client ID to recently used slots. If no hint
//! matches, the lookup falls back to an ordered map. Hash collisions therefore never affect
//! results, and cost at most one map lookup.
//!
//! **Invariants:** `by_client` maps each client to its occupied slot. The list contains each
//! occupied slot once, ordered by last use.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::digest::{number, spread};
use super::envelope::ClientId;
use super::table::Session;

/// The slot of a session, valid until the session is evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SlotId(u32);

/// The sessions, ordered by last use.
#[derive(Debug, Default)]
pub(super) struct Lru {
    slots: Vec<Slot>,
    /// Slots that are not in use.
    free: Vec<SlotId>,
    by_client: BTreeMap<ClientId, SlotId>,
    /// The hint buckets, each with its newest hint first. The number of buckets is a power of two.
    /// There are at least twice as many hints as slots.
    hints: Vec<[SlotId; HINTS]>,
    oldest: Option<SlotId>,
    newest: Option<SlotId>,
}

/// The number of hints per bucket.
const HINTS: usize = 4;

#[derive(Debug)]
struct Slot {
    client: ClientId,
    older: Option<SlotId>,
    newer: Option<SlotId>,
    /// The session, or `None` if the slot is free. Snapshots in progress share it.
    session: Option<Arc<Session>>,
}

impl Lru {
    pub(super) fn len(&self) -> usize {
        self.by_client.len()
    }

    /// Returns the sessions, ordered by client ID.
    pub(super) fn iter(&self) -> impl Iterator<Item = (ClientId, &Arc<Session>)> {
        let session = |id: SlotId| self.slots[id.at()].session.as_ref().expect(IN_USE);
        self.by_client.iter().map(move |(client, id)| (*client, session(*id)))
    }

    /// Returns the slot of a client's session.
    pub(super) fn find(&mut self, client: ClientId) -> Option<SlotId> {
        let hint = self.hint_of(client)?;
        let is_here = |guess: &&SlotId| {
            let slot = self.slots.get(guess.at());
            slot.is_some_and(|slot| slot.client == client && slot.session.is_some())
        };
        if let Some(id) = self.hints[hint].iter().find(is_here) {
            return Some(*id);
        }

        let id = *self.by_client.get(&client)?;
        self.remember(hint, id);
        Some(id)
    }

    /// Returns a session, without the atomic operation that a modification needs.
    pub(super) fn peek(&self, id: SlotId) -> &Session {
        self.slots[id.at()].session.as_ref().expect(IN_USE)
    }

    /// Returns a session for modification. If a snapshot shares it, it is copied first.
    pub(super) fn session(&mut self, id: SlotId) -> &mut Session {
        Arc::make_mut(self.slots[id.at()].session.as_mut().expect(IN_USE))
    }

    /// Marks a session as the most recently used.
    pub(super) fn touch(&mut self, id: SlotId) {
        if self.newest != Some(id) {
            self.unlink(id);
            self.link_newest(id);
        }
    }

    /// Adds a session as the most recently used. The client must not have a session yet.
    pub(super) fn insert(&mut self, client: ClientId, session: Session) -> SlotId {
        let slot = Slot { client, older: None, newer: None, session: Some(Arc::new(session)) };
        let id = match self.free.pop() {
            Some(id) => {
                self.slots[id.at()] = slot;
                id
            }
            None => {
                let id = u32::try_from(self.slots.len()).expect("slot numbers fit in 32 bits");
                self.slots.push(slot);
                SlotId(id)
            }
        };

        let before = self.by_client.insert(client, id);
        assert!(before.is_none(), "a client has one session");
        self.link_newest(id);

        if HINTS * self.hints.len() < 2 * self.slots.len() {
            // Growing the cache discards all hints. Later lookups repopulate them.
            self.hints = vec![[id; HINTS]; self.slots.len().next_power_of_two()];
        }
        let hint = self.hint_of(client).expect("there are hints");
        self.remember(hint, id);

        id
    }

    /// Returns the slots of all sessions, beginning with the least recently used.
    pub(super) fn oldest_first(&self) -> Vec<SlotId> {
        std::iter::successors(self.oldest, |id| self.slots[id.at()].newer).collect()
    }

    /// Removes the least recently used session.
    pub(super) fn pop_oldest(&mut self) -> Option<Arc<Session>> {
        let id = self.oldest?;
        self.unlink(id);

        let slot = &mut self.slots[id.at()];
        let removed = self.by_client.remove(&slot.client);
        assert_eq!(removed, Some(id), "the map and the list agree");

        self.free.push(id);
        slot.session.take()
    }

    fn remember(&mut self, hint: usize, id: SlotId) {
        let hints = &mut self.hints[hint];
        hints.rotate_right(1);
        hints[0] = id;
    }

    fn hint_of(&self, client: ClientId) -> Option<usize> {
        let last = number(self.hints.len()).checked_sub(1)?;
        let hint = spread(client.value()) & last;
        Some(usize::try_from(hint).expect("a bucket index fits"))
    }

    fn unlink(&mut self, id: SlotId) {
        let Slot { older, newer, .. } = self.slots[id.at()];
        match older {
            Some(older) => self.slots[older.at()].newer = newer,
            None => self.oldest = newer,
        }
        match newer {
            Some(newer) => self.slots[newer.at()].older = older,
            None => self.newest = older,
        }
    }

    fn link_newest(&mut self, id: SlotId) {
        let older = self.newest.replace(id);
        match older {
            Some(older) => self.slots[older.at()].newer = Some(id),
            None => self.oldest = Some(id),
        }

        let slot = &mut self.slots[id.at()];
        slot.older = older;
        slot.newer = None;
    }
}

impl SlotId {
    fn at(self) -> usize {
        usize::try_from(self.0).expect("a slot index fits")
    }
}

const IN_USE: &str = "a slot ID refers to an occupied slot";

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, VecDeque};

    use proptest::prelude::*;
    use quorate_raft::Index;

    use super::*;

    /// Returns client IDs that differ only in their upper half or only in their lower half.
    fn client(number: u8) -> ClientId {
        let number = u128::from(number);
        ClientId::new(if number.is_multiple_of(2) { number << 64 } else { number })
    }

    fn session(at: u64) -> Session {
        Session::new(Index::new(at), 0, Index::ZERO)
    }

    proptest! {
        /// An action below 5 evicts the oldest session. Any other uses the client with that number.
        #[test]
        fn the_table_matches_a_simple_lru(actions in prop::collection::vec(0..60_u8, 0..400)) {
            let mut lru = Lru::default();
            // The model has each client with the index of its last use, oldest first.
            let mut uses = VecDeque::new();

            for (action, at) in actions.into_iter().zip(1..) {
                let known: Option<usize> = uses.iter().position(|(client, _)| *client == action);
                match (action, known, lru.find(client(action))) {
                    (0..5, _, _) => {
                        let oldest = lru.pop_oldest().map(|session| session.last_used.value());
                        prop_assert_eq!(oldest, uses.pop_front().map(|(_, at)| at));
                    }
                    (5.., Some(known), Some(id)) => {
                        lru.touch(id);
                        lru.session(id).last_used = Index::new(at);
                        uses.remove(known);
                        uses.push_back((action, at));
                    }
                    (5.., None, None) => {
                        let id = lru.insert(client(action), session(at));
                        prop_assert_eq!(lru.find(client(action)), Some(id));
                        uses.push_back((action, at));
                    }
                    (5.., _, found) => panic!("{action} is known: {known:?}, found: {found:?}"),
                }

                let expected: BTreeMap<_, _> =
                    uses.iter().map(|(action, at)| (client(*action), *at)).collect();
                let all = lru.iter();
                let all = all.map(|(client, session)| (client, session.last_used.value()));
                prop_assert!(all.eq(expected));
                prop_assert_eq!(lru.len(), uses.len());
            }
        }
    }

    #[test]
    fn clients_that_share_a_hint_are_distinguished() {
        let mut lru = Lru::default();
        let ids: Vec<_> =
            (1..=200).map(|number| lru.insert(client(number), session(number.into()))).collect();

        // Look up every client twice. Each lookup must skip the hints of other clients in the same
        // bucket.
        for _ in 0..2 {
            for (number, id) in (1..=200).zip(&ids) {
                assert_eq!(lru.find(client(number)), Some(*id));
            }
        }
        assert_eq!(lru.find(client(201)), None);
    }
}
