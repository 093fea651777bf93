//! A set of the slots of one leaf, which lets a scan skip deleted keys without reading them.

use std::ops::Range;

use crate::mvcc::span::Direction;

/// A set of slots below [`SlotSet::CAPACITY`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SlotSet(u128);

impl SlotSet {
    /// The limit on the slots, and on the end of a range of them.
    pub(super) const CAPACITY: usize = u128::BITS as usize - 1;

    /// Returns the set of all `slots`.
    pub(super) fn of(slots: Range<usize>) -> Self {
        Self(bits_below(slots.end) & !bits_below(slots.start))
    }

    pub(super) fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Adds or removes a slot, without moving the others.
    pub(super) fn set(&mut self, slot: usize, is_member: bool) {
        self.0 &= !(1 << slot);
        self.0 |= u128::from(is_member) << slot;
    }

    /// Inserts a slot, and moves the later ones up, as [`Vec::insert`] does.
    pub(super) fn insert(&mut self, slot: usize, is_member: bool) {
        let earlier = self.0 & bits_below(slot);
        let later = self.0 & !bits_below(slot);
        self.0 = earlier | later << 1;
        self.set(slot, is_member);
    }

    /// Removes a slot, and moves the later ones down, as [`Vec::remove`] does.
    pub(super) fn remove(&mut self, slot: usize) {
        let earlier = self.0 & bits_below(slot);
        let later = self.0 & !bits_below(slot + 1);
        self.0 = earlier | later >> 1;
    }

    /// Returns the slots in the order of a scan.
    pub(super) fn iter(mut self, direction: Direction) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || {
            if self.0 == 0 {
                return None;
            }

            let slot = match direction {
                Direction::Ascending => self.0.trailing_zeros(),
                Direction::Descending => self.0.ilog2(),
            };
            self.0 ^= 1 << slot;
            Some(slot as usize)
        })
    }
}

fn bits_below(slot: usize) -> u128 {
    (1 << slot) - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(set: SlotSet) -> Vec<usize> {
        set.iter(Direction::Ascending).collect()
    }

    #[test]
    fn insertions_and_removals_move_the_later_slots() {
        // The members lie on both sides of the 64th bit.
        let mut set = SlotSet::of(62..65);

        // Insert a slot that is not a member.
        set.insert(63, false);
        assert_eq!(slots(set), [62, 64, 65]);

        // Insert a member, which moves the others to 63, 65 and 66. Then remove the middle one.
        set.insert(0, true);
        set.remove(65);
        assert_eq!(slots(set), [0, 63, 65]);

        let descending: Vec<_> = set.iter(Direction::Descending).collect();
        assert_eq!(descending, [65, 63, 0]);
    }

    #[test]
    fn a_reversed_range_is_empty() {
        assert_eq!(SlotSet::of(Range { start: 5, end: 2 }), SlotSet::default());
    }
}
