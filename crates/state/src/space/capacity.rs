//! The rule that derives the quota from the capacities. It applies to both resources alike.
//!
//! Each member publishes its *capacity*, which is the usage that it can hold. The *quota* is the
//! capacity that a majority of the voters has. Keys, topics, sessions and the history all follow
//! that quota. A member that cannot hold the data is impaired, and limits no other member.
//!
//! **Invariant:** one small member does not limit how much the cluster stores. Each proposal that
//! depends on space uses the capacity of a majority, or an explicit quota.

/// The divisor of a capacity that yields the distance to the quota within which both are similar.
const SIMILAR_DIVISOR: u64 = 8;

/// The divisor of a published capacity that yields the change which is always worth an entry.
const CHANGE_DIVISOR: u64 = 16;

/// The change of a nearly used capacity that is worth an entry.
const CHANGE_BYTES_MIN: u64 = 1 << 20;

/// The knowledge of one voter's capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VoterCapacity {
    /// Its last known capacity in bytes. This also holds while the voter is down, so that a restart
    /// does not shorten the history.
    Known(u64),
    /// It has published nothing yet, and is assumed to have enough space.
    Unknown,
    /// Its disk is full. It stores no entries, and cannot correct its published capacity.
    DiskFull,
}

/// Returns the largest capacity that a majority of the `voters` has.
pub(super) fn majority_capacity(voters: &[VoterCapacity]) -> u64 {
    let mut capacities = Vec::new();
    for voter in voters {
        match *voter {
            VoterCapacity::Known(bytes) => capacities.push(bytes),
            VoterCapacity::Unknown => capacities.push(u64::MAX),
            VoterCapacity::DiskFull => {}
        }
    }
    capacities.sort_unstable();

    // If most disks are full, nothing is committed anyway. A result of 0 would then erase the
    // history as soon as they recover.
    let majority = voters.len() / 2 + 1;
    let position = capacities.len().saturating_sub(majority);
    capacities.get(position).copied().unwrap_or(u64::MAX)
}

/// Returns the stored data at which the memory reaches `memory_quota`, if the `stored_bytes` keep
/// their share of `memory_bytes`.
#[must_use]
pub fn stored_bytes_max(stored_bytes: u64, memory_bytes: u64, memory_quota: u64) -> u64 {
    let product = u128::from(stored_bytes) * u128::from(memory_quota);
    u64::try_from(product / u128::from(memory_bytes.max(1))).unwrap_or(u64::MAX)
}

/// The capacities for one resource, as one member knows them, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacities {
    /// The member's own capacity. It is at most `configured`.
    pub(super) own: u64,
    /// The result of [`majority_capacity`].
    pub(super) majority: u64,
    /// The member's `--quota-backend-bytes`, if that is set and limits this resource.
    pub(super) configured: Option<u64>,
}

impl Capacities {
    /// Returns the usage above which this member raises the alarm. As in etcd, one member's
    /// explicit quota is enough for that.
    pub(super) fn quota(self) -> u64 {
        self.majority.min(self.configured.unwrap_or(u64::MAX))
    }

    /// Returns whether this member's own setting makes its quota lower than that of its peers.
    pub(super) fn is_quota_explicit(self) -> bool {
        self.quota() < self.majority
    }

    /// Returns whether a voter cannot hold `used` bytes, which its cluster may store.
    pub(super) fn impairs_voter(self, used: u64) -> bool {
        self.own < used && self.is_far_below(self.quota())
    }

    /// Returns whether a member without a vote cannot hold `used` bytes, and so must get none.
    pub(super) fn impairs_newcomer(self, used: u64) -> bool {
        // A full cluster must be able to replace a member with a similar one.
        let is_cluster_full = self.majority < used;
        self.own < used && (!is_cluster_full || self.is_far_below(self.majority))
    }

    /// Returns whether the peers need a newer capacity than the `published` one.
    pub(super) fn must_publish(self, published: u64, used: u64) -> bool {
        // The closer the usage is, the more exact the figure must be to raise the alarm in time.
        let near_change = CHANGE_BYTES_MIN.max(published.abs_diff(used) / 4);
        let change_max = near_change.min(published / CHANGE_DIVISOR);
        change_max < published.abs_diff(self.own)
    }

    /// Returns whether the capacity is not even similar to `quota`. Equal hosts measure slightly
    /// different capacities, which must not cost a full cluster one of its members.
    fn is_far_below(self, quota: u64) -> bool {
        self.own.saturating_add(self.own / SIMILAR_DIVISOR) < quota
    }
}

#[cfg(test)]
mod tests {
    use super::VoterCapacity::{DiskFull, Known, Unknown};
    use super::*;

    fn capacities(own: u64) -> Capacities {
        Capacities { own, majority: 100, configured: None }
    }

    #[test]
    fn a_minority_neither_lowers_nor_raises_the_quota() {
        for count in 1..=7 {
            for large in 0..=count {
                let mut voters = vec![Known(9); large];
                voters.resize(count, Known(1));

                let expected = if count < 2 * large { 9 } else { 1 };
                assert_eq!(majority_capacity(&voters), expected, "{voters:?}");
            }
        }
    }

    #[test]
    fn a_majority_includes_unknown_voters_but_no_full_ones() {
        assert_eq!(majority_capacity(&[Known(1), Known(9), Unknown]), 9);
        assert_eq!(majority_capacity(&[Known(1), Known(9), DiskFull]), 1);
        assert_eq!(majority_capacity(&[DiskFull, Known(9), DiskFull]), 9);
        assert_eq!(majority_capacity(&[]), u64::MAX);
    }

    #[test]
    fn a_small_member_is_impaired_only_while_the_data_exceeds_its_capacity() {
        for impairs in [Capacities::impairs_voter, Capacities::impairs_newcomer] {
            assert!(!impairs(capacities(50), 50));
            assert!(impairs(capacities(50), 51));
            assert!(impairs(capacities(50), 101));
            assert!(!impairs(capacities(95), 101), "the cluster itself is full");
        }

        assert!(!capacities(95).impairs_voter(96));
        assert!(capacities(95).impairs_newcomer(96), "as a second voter, it would stop the writes");
    }

    #[test]
    fn an_explicit_quota_raises_the_alarm_of_a_voter_and_keeps_a_newcomer_out() {
        let capacities = Capacities { configured: Some(50), ..capacities(50) };
        assert_eq!(capacities.quota(), 50);
        assert!(capacities.is_quota_explicit());
        assert!(
            !Capacities { majority: 50, ..capacities }.is_quota_explicit(),
            "all voters have it"
        );
        assert!(!capacities.impairs_voter(51));
        assert!(capacities.impairs_newcomer(51));
    }

    #[test]
    fn a_small_change_is_published_only_near_the_usage() {
        let capacities = capacities(99 << 30);
        assert!(!capacities.must_publish(100 << 30, 50 << 30));
        assert!(capacities.must_publish(100 << 30, 98 << 30));
        assert!(capacities.must_publish(110 << 30, 0));
    }
}
