//! The deliveries of a message that have expired, and that a newer one has replaced.
//!
//! Their consumers may still finish the job, so each of them can acknowledge it. A list of them
//! would grow with every delivery. Instead, such a message reserves a *window* of consecutive
//! delivery numbers, and needs one bit for each. It keeps its last two windows.

/// The number of deliveries in a window. A superseded delivery outlasts at least this many others.
pub(crate) const WINDOW_DELIVERIES: u64 = u64::BITS as u64;

/// The superseded deliveries of one message.
///
/// **Invariant:** all its further deliveries have their numbers from `current`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Superseded {
    previous: Window,
    current: Window,
    /// The number of deliveries that `current` has issued.
    issued: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Window {
    first: u64,
    /// One bit for each superseded delivery. The lowest is that of `first`.
    bits: u64,
}

impl Superseded {
    /// Begins with a window that consists only of the message's newest delivery.
    pub(crate) fn new(delivery: u64) -> Self {
        let window = Window { first: delivery, bits: 0 };
        Self { previous: window, current: window, issued: WINDOW_DELIVERIES }
    }

    /// Adds the newest delivery, which the next one is about to replace.
    pub(crate) fn insert(&mut self, delivery: u64) {
        self.current.bits |= self.current.bit_of(delivery);
    }

    pub(crate) fn contains(&self, delivery: u64) -> bool {
        let windows = [self.previous, self.current];
        windows.iter().any(|window| window.bits & window.bit_of(delivery) != 0)
    }

    /// Returns the number of the next delivery. `reserve` returns the first number of a new window.
    pub(crate) fn issue(&mut self, reserve: impl FnOnce() -> u64) -> u64 {
        if self.issued == WINDOW_DELIVERIES {
            self.previous = self.current;
            self.current = Window { first: reserve(), bits: 0 };
            self.issued = 0;
        }

        self.issued += 1;
        self.current.first + self.issued - 1
    }

    /// Gives up the reserved numbers that were not issued yet.
    pub(crate) fn skip_reserved(&mut self) {
        self.issued = WINDOW_DELIVERIES;
    }

    /// Returns the first number of each window.
    pub(crate) fn window_starts(&self) -> [u64; 2] {
        [self.previous.first, self.current.first]
    }

    /// Returns the numbers that a snapshot stores, and that the state hash covers.
    pub(crate) fn to_numbers(self) -> [u64; 5] {
        let Self { previous, current, issued } = self;
        [previous.first, previous.bits, current.first, current.bits, issued]
    }

    /// Reverses [`Self::to_numbers`]. Returns `None` unless the windows end by `last_delivery`.
    pub(crate) fn from_numbers(numbers: [u64; 5], last_delivery: u64) -> Option<Self> {
        let [previous_first, previous_bits, first, bits, issued] = numbers;
        let previous = Window { first: previous_first, bits: previous_bits };
        let current = Window { first, bits };

        let is_reserved = first.checked_add(WINDOW_DELIVERIES - 1)? <= last_delivery;
        let is_valid = is_reserved && previous_first < first && issued <= WINDOW_DELIVERIES;
        is_valid.then_some(Self { previous, current, issued })
    }
}

impl Window {
    /// Returns the bit of a delivery, or 0 if it lies outside the window.
    fn bit_of(self, delivery: u64) -> u64 {
        match delivery.checked_sub(self.first) {
            Some(offset) if offset < WINDOW_DELIVERIES => 1 << offset,
            Some(_) | None => 0,
        }
    }
}
