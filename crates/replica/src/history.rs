//! The identity of a history, which keeps the logs of different clusters apart.
//!
//! A *history* is the log that follows one founding, restore or forced new cluster. The cluster id
//! comes from the settings, so two histories can share it. Their terms and indexes also look alike,
//! so Raft would splice their logs. Each history therefore has a random id, which its founding
//! entry and all later memberships contain.
//!
//! **Invariants**
//! - Every message carries its sender's [`HistoryId`]. A message of another history has no effect.
//! - Restored members found a history only with members that restored the same state.
//! - Only a sole founder that is still the only member stops because of a peer. After a restore or
//!   a fork, it does not stop.
//! - Only an authenticated peer can prevent that founder's restart. Any other caller only stops the
//!   running process.

use std::fmt;
use std::num::NonZeroU64;

/// The history that a data directory belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryId {
    /// The log is blank, so the member may still help to found a history.
    Blank {
        /// The history id in the log's founding entry, or else the history id of the leader that
        /// the member follows.
        expected: Option<NonZeroU64>,
        /// The fingerprint of the restore that wrote the directory.
        backup: Option<NonZeroU64>,
    },
    /// The log belongs to the history with this id.
    Founded(NonZeroU64),
}

impl HistoryId {
    /// The id of an empty data directory.
    pub const EMPTY: Self = Self::Blank { expected: None, backup: None };

    /// Returns the conflict between two members, or `None` if they may exchange messages. The order
    /// of the members affects only the text.
    #[must_use]
    pub fn conflict(self, peer: Self) -> Option<HistoryConflict> {
        let is_compatible = match (self, peer) {
            (Self::Founded(one), Self::Founded(other)) => one == other,
            (Self::Founded(id), blank @ Self::Blank { expected, .. })
            | (blank @ Self::Blank { expected, .. }, Self::Founded(id)) => {
                blank == Self::EMPTY || expected == Some(id)
            }
            (
                Self::Blank { expected, backup },
                Self::Blank { expected: peer_expected, backup: peer_backup },
            ) => backup == peer_backup || expected.is_some() && expected == peer_expected,
        };
        (!is_compatible).then_some(HistoryConflict { own: self, peer })
    }

    /// Returns the founded id, the expected id and the backup's fingerprint, with 0 for none.
    #[must_use]
    pub fn to_numbers(self) -> [u64; 3] {
        let numbers = match self {
            Self::Founded(id) => [Some(id), None, None],
            Self::Blank { expected, backup } => [None, expected, backup],
        };
        numbers.map(|number| number.map_or(0, NonZeroU64::get))
    }

    /// Reverses [`Self::to_numbers`].
    #[must_use]
    pub fn from_numbers(numbers: [u64; 3]) -> Self {
        let [founded, expected, backup] = numbers.map(NonZeroU64::new);
        founded.map_or(Self::Blank { expected, backup }, Self::Founded)
    }

    /// Returns whether the directory holds a backup on which no history is founded yet.
    #[must_use]
    pub const fn is_restored(self) -> bool {
        matches!(self, Self::Blank { backup: Some(_), .. })
    }
}

impl Default for HistoryId {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Founded(id) | Self::Blank { expected: Some(id), backup: None } => {
                write!(f, "history {id:016x}")
            }
            Self::Blank { backup: Some(backup), .. } => write!(f, "restored backup {backup:016x}"),
            Self::Blank { expected: None, backup: None } => f.write_str("an empty data directory"),
        }
    }
}

/// Two members whose data directories must not be combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryConflict {
    /// The history of the member that found the conflict.
    pub own: HistoryId,
    /// The history of its peer.
    pub peer: HistoryId,
}

impl HistoryConflict {
    /// Returns the likely cause and the fix.
    #[must_use]
    pub fn advice(self) -> &'static str {
        let both = [self.own, self.peer];
        if !both.into_iter().any(HistoryId::is_restored) {
            "The data directories come from different bootstraps or restores, for example after a \
             missing mount. Choose one history, and start the other members with their \
             directories of that history, or with empty ones"
        } else if both.iter().any(|history| matches!(history, HistoryId::Founded(_))) {
            "A restored directory never joins an existing cluster. To return to the backup, stop \
             and restore all members. To join the cluster, start the restored member with an \
             empty directory"
        } else {
            "Restore all members from the same backup, with the same initial members and the same \
             options"
        }
    }
}

/// Mixes numbers into an id with 64-bit FNV-1a. The id is random if one of the numbers is.
pub(crate) fn derive_id(numbers: impl IntoIterator<Item = u64>) -> NonZeroU64 {
    let hash = quorate_codec::fnv1a(numbers.into_iter().flat_map(u64::to_le_bytes));
    NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each kind of data directory: a name, and its founded id, expected id and backup.
    const DIRECTORIES: [(&str, [u64; 3]); 8] = [
        ("empty", [0, 0, 0]),
        ("founding 1", [0, 1, 0]),
        ("founding 2", [0, 2, 0]),
        ("founded 1", [1, 0, 0]),
        ("founded 2", [2, 0, 0]),
        ("backup 8", [0, 0, 8]),
        ("backup 9", [0, 0, 9]),
        ("founding 1 on 8", [0, 1, 8]),
    ];

    fn are_compatible(one: [u64; 3], other: [u64; 3]) -> bool {
        HistoryId::from_numbers(one).conflict(HistoryId::from_numbers(other)).is_none()
    }

    #[test]
    fn an_id_round_trips_through_its_numbers() {
        for (name, numbers) in DIRECTORIES {
            assert_eq!(HistoryId::from_numbers(numbers).to_numbers(), numbers, "{name}");
        }
    }

    #[test]
    fn compatibility_is_reflexive_and_symmetric() {
        for (name, one) in DIRECTORIES {
            assert!(are_compatible(one, one), "{name}");

            for (other_name, other) in DIRECTORIES {
                assert_eq!(
                    are_compatible(one, other),
                    are_compatible(other, one),
                    "{name}, {other_name}"
                );
            }
        }
    }

    #[test]
    fn only_the_listed_pairs_of_directories_are_compatible() {
        let mut compatible = Vec::new();
        for (position, (name, one)) in DIRECTORIES.into_iter().enumerate() {
            for &(other_name, other) in &DIRECTORIES[position + 1..] {
                if are_compatible(one, other) {
                    compatible.push((name, other_name));
                }
            }
        }

        let expected = [
            ("empty", "founding 1"),
            ("empty", "founding 2"),
            ("empty", "founded 1"),
            ("empty", "founded 2"),
            ("founding 1", "founding 2"),
            ("founding 1", "founded 1"),
            ("founding 1", "founding 1 on 8"),
            ("founding 2", "founded 2"),
            ("founded 1", "founding 1 on 8"),
            ("backup 8", "founding 1 on 8"),
        ];
        assert_eq!(compatible, expected);
    }
}
