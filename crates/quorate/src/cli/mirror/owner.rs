//! The value of [`OWNER_KEY`], which proves that a restarted mirror may continue a plain copy.
//!
//! A source that has lost its data has the same cluster id as before. Following it would delete the
//! last copy, so the value also has the source's history and revision.

use super::OWNER_KEY;
use crate::cli::kv::bulk::change::Change;

/// A state of a source, and the part of it that is copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) cluster: u64,
    /// The id of the source's history, or 0 if it is unknown.
    pub(super) history: u64,
    pub(super) revision: i64,
    pub(super) prefix: String,
}

impl Owner {
    /// Parses the value of [`Self::put`].
    pub(super) fn parse(value: &[u8]) -> Option<Self> {
        let mut fields = str::from_utf8(value).ok()?.splitn(4, ' ');
        Some(Self {
            cluster: u64::from_str_radix(fields.next()?, 16).ok()?,
            history: u64::from_str_radix(fields.next()?, 16).ok()?,
            revision: fields.next()?.parse().ok()?,
            prefix: fields.next()?.to_owned(),
        })
    }

    /// Returns the put that records this state in the target.
    pub(super) fn put(&self) -> Change {
        let Self { cluster, history, revision, prefix } = self;
        let value = format!("{cluster:x} {history:x} {revision} {prefix}");
        Change::Put { key: OWNER_KEY.into(), value: value.into(), lease: 0 }
    }

    /// Returns true if `other` has the same cluster id and prefix.
    pub(super) fn names_same_keys(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.prefix == other.prefix
    }

    /// Returns the reason why the source's state `now` may lack writes of this state.
    pub(super) fn loss(&self, now: &Self) -> Option<&'static str> {
        let are_histories_known = self.history != 0 && now.history != 0;
        if now.revision < self.revision {
            Some("the source has returned to an earlier revision")
        } else if self.cluster != now.cluster {
            Some("the source has another cluster id than before")
        } else if are_histories_known && self.history != now.history {
            Some("the source was founded again, or restored from a backup")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(history: u64, revision: i64) -> Owner {
        Owner { cluster: 0xab, history, revision, prefix: "a b/".to_owned() }
    }

    #[test]
    fn the_value_is_parsed_again() {
        for owner in [owner(0xcd, 7), Owner { prefix: String::new(), ..owner(0, 1) }] {
            let Change::Put { value, .. } = owner.put() else { panic!("it is a put") };
            assert_eq!(Owner::parse(&value), Some(owner));
        }

        assert_eq!(Owner::parse(b"ab prefix"), None);
    }

    #[test]
    fn only_the_same_history_at_no_earlier_revision_continues() {
        let continues = |now| owner(1, 7).loss(&now).is_none();
        assert!(continues(owner(1, 7)) && continues(owner(1, 8)) && continues(owner(0, 8)));
        assert!(!continues(owner(1, 6)) && !continues(owner(0, 6)) && !continues(owner(2, 8)));
        assert!(!continues(Owner { cluster: 0xef, ..owner(0, 8) }), "another etcd");
    }
}
