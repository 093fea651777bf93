//! Basic types: terms, indexes, node ids, entry ids and time.
//!
//! Newtypes prevent confusing a term with an index. Arithmetic overflow panics, because only a bug
//! can reach 2^64 entries.

use core::fmt;
use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(u64);

        impl $name {
            /// The value before the first.
            pub const ZERO: Self = Self(0);

            /// Wraps a plain number, as it comes from a message or a disk.
            #[must_use]
            pub const fn new(value: u64) -> Self {
                Self(value)
            }

            /// Returns the plain number.
            #[must_use]
            pub const fn value(self) -> u64 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// An election term, which has at most one leader (§5.1). `ZERO` precedes the first election.
    Term
}
number! {
    /// A position in the log. The first entry has index 1; `ZERO` is before it.
    Index
}

/// The identity of a member: its permanent number and the id of its data directory.
///
/// A member that loses its data directory loses its term, vote and log. With a new directory it is
/// therefore a different member, which replaces the old one through a membership change. Kafka uses
/// the same scheme (KIP-853).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId {
    number: u64,
    directory: u64,
}

impl NodeId {
    /// The id that refers to no member.
    pub const ZERO: Self = Self::new(0);

    /// Returns the id of a member whose data directory is unknown.
    #[must_use]
    pub const fn new(number: u64) -> Self {
        Self { number, directory: 0 }
    }

    /// Returns the same member with this data directory.
    #[must_use]
    pub const fn in_directory(self, directory: u64) -> Self {
        Self { number: self.number, directory }
    }

    /// Returns the number of the member.
    #[must_use]
    pub const fn value(self) -> u64 {
        self.number
    }

    /// Returns the number of the member, for a text that an operator reads.
    #[must_use]
    pub const fn label(self) -> MemberLabel {
        MemberLabel(self.number)
    }

    /// Returns the id of the data directory, or 0 if it has no id.
    #[must_use]
    pub const fn directory(self) -> u64 {
        self.directory
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number.fmt(f)
    }
}

/// The number of a member, which is printed as this program's operators write it.
#[derive(Clone, Copy, Debug)]
pub struct MemberLabel(pub u64);

/// The notation of all labels. It affects only texts, and never a decision.
static IS_HEXADECIMAL: AtomicBool = AtomicBool::new(false);

impl MemberLabel {
    /// Lets this process print the numbers in hexadecimal, as etcd does. The default is decimal,
    /// because that is how a program that embeds the library writes them.
    pub fn use_hexadecimal() {
        IS_HEXADECIMAL.store(true, Ordering::Relaxed);
    }
}

impl fmt::Display for MemberLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if IS_HEXADECIMAL.load(Ordering::Relaxed) {
            return write!(f, "{:x}", self.0);
        }
        self.0.fmt(f)
    }
}

impl Term {
    /// Returns the term after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Index {
    /// Returns the index after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns the previous index, saturating at `ZERO`.
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// Returns the index `count` entries after this one.
    #[must_use]
    pub const fn plus(self, count: u64) -> Self {
        Self(self.0 + count)
    }

    /// Returns the number of entries after `earlier` up to this index, saturating at 0.
    #[must_use]
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Identifies an entry. Compares by term first, then index: the voting rule of §5.4.1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The position of the entry in the log.
    pub index: Index,
}

impl EntryId {
    /// The position before the first entry of a log.
    pub const ZERO: Self = Self { term: Term::ZERO, index: Index::ZERO };

    /// Returns the entry of `term` at `index`.
    #[must_use]
    pub const fn new(term: Term, index: Index) -> Self {
        Self { term, index }
    }
}

impl fmt::Display for EntryId {
    /// Formats the id as `index@term`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// A point in monotonic time, relative to an epoch that the caller chooses. The core never reads a
/// clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(Duration);

impl Instant {
    /// A deadline that never expires.
    pub const NEVER: Self = Self(Duration::MAX);

    /// Returns the instant `since_epoch` after the caller's epoch.
    #[must_use]
    pub const fn new(since_epoch: Duration) -> Self {
        Self(since_epoch)
    }

    /// Returns the time since the caller's epoch.
    #[must_use]
    pub const fn since_epoch(self) -> Duration {
        self.0
    }

    /// Returns the instant `duration` after this one.
    #[must_use]
    pub const fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }

    /// Returns the time elapsed since `earlier`, saturating at zero.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}
