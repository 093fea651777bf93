//! The revision with which a restored or forced cluster begins.
//!
//! Clients have seen revisions and delivery numbers that the backup lacks, also those of earlier
//! restores. No file knows these numbers, but the clock bounds them: a restored cluster begins at
//! the number of microseconds since 2025, and no cluster writes a million times a second.
//!
//! If a clock is wrong, or was at an earlier restore, the archives at the same URL show higher
//! revisions. The restore then treats the clock as if it were ahead by whole periods.
//!
//! The first leader's log decides that number, so hosts may restore the backup at different times.
//!
//! The survivor of a forced cluster may lack writes, like a backup. It needs no agreement with
//! other members, so its bump is written together with the new membership.

use std::time::Duration;

use quorate_proto::entry::BumpRevision;
use quorate_queue::Topics;
use quorate_store::Store;

/// The amount that is added if the clock gives no higher number. It is meant to exceed the number
/// of writes that the old cluster accepted after the backup.
pub const REVISION_BUMP: i64 = 1_000_000_000;

/// The start of 2025, since 1970.
const ORIGIN: Duration = Duration::from_secs(1_735_689_600);

/// The highest floor, which the clock reaches in 2167. JavaScript is exact up to twice as much.
pub const REVISION_FLOOR_MAX: i64 = 1 << 52;

/// The step by which a floor moves ahead of the clock, in microseconds. It is almost five hours.
const PERIOD: i64 = 1 << 34;

/// Returns the bump for a cluster that starts at a time since 1970. `revision_max` is the highest
/// revision that the restore has seen in any archive.
#[must_use]
pub fn bump_at(time: Duration, revision_max: Option<i64>) -> BumpRevision {
    let elapsed = time.saturating_sub(ORIGIN);
    let micros = i64::try_from(elapsed.as_micros()).unwrap_or(i64::MAX);
    let by_clock = if micros <= REVISION_FLOOR_MAX { micros } else { 0 };

    // A fixed distance from `revision_max` would give the same floor to all restores that see the
    // same archives. With whole periods, the floor still rises with the clock.
    let revision_max = revision_max.unwrap_or(-1).min(REVISION_FLOOR_MAX);
    let periods = if revision_max < by_clock { 0 } else { (revision_max - by_clock) / PERIOD + 1 };
    BumpRevision { floor: by_clock + periods * PERIOD, is_forced: false }
}

/// Returns the bump for a cluster that is forced at a time since 1970.
#[must_use]
pub fn forced_bump_at(time: Duration) -> BumpRevision {
    BumpRevision { is_forced: true, ..bump_at(time, None) }
}

pub(crate) fn apply_bump(bump: BumpRevision, store: &mut Store, topics: &mut Topics) {
    let floor = bump.floor.clamp(0, REVISION_FLOOR_MAX);
    let distance = |current: i64| if current < floor { floor - current } else { REVISION_BUMP };

    // Only an explicit bump of an earlier restore can have left no room, and it was large enough.
    store.advance(distance(store.status().revision)).ok();

    let count_after = |last: u64| distance(last.cast_signed()).cast_unsigned();
    topics.skip_deliveries(count_after(topics.last_delivery()));
    topics.skip_ids(count_after);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bumped(revision: i64, time: Duration) -> i64 {
        let mut store = Store::new();
        store.advance(revision - 1).unwrap();
        let mut topics = Topics::new();
        topics.skip_deliveries(revision.cast_unsigned());

        apply_bump(bump_at(time, None), &mut store, &mut topics);
        assert_eq!(topics.last_delivery().cast_signed(), store.status().revision);
        store.status().revision
    }

    #[test]
    fn a_later_restore_of_an_earlier_point_has_higher_numbers() {
        let at = |seconds| ORIGIN + Duration::from_hours(20_000) + Duration::from_secs(seconds);
        let first = bumped(900, at(0));
        let of_restored_cluster = bumped(first + 5000, at(1));
        let of_earlier_point = bumped(7, at(2));
        assert!(first + 5000 < of_restored_cluster && of_restored_cluster < of_earlier_point);
    }

    #[test]
    fn an_archive_corrects_a_clock_that_is_behind_or_was_ahead() {
        let now = ORIGIN + Duration::from_hours(20_000);
        let by_clock = bump_at(now, None).floor;
        assert_eq!(bump_at(now, Some(by_clock - 1)).floor, by_clock);

        let of_fast_clock = bump_at(now + Duration::from_hours(9000), None).floor;
        for time in [Duration::ZERO, now, Duration::MAX] {
            let floor = bump_at(time, Some(of_fast_clock)).floor;
            assert!(of_fast_clock < floor && floor <= of_fast_clock + PERIOD, "{time:?}");
        }

        // The second restore does not see the first one.
        let first = bump_at(now, Some(of_fast_clock)).floor;
        let second = bump_at(now + Duration::from_secs(1), Some(of_fast_clock)).floor;
        assert_eq!(second - first, 1_000_000);
    }

    #[test]
    fn an_absurd_time_still_raises_the_numbers() {
        for time in [Duration::ZERO, Duration::MAX, 5 * ORIGIN] {
            assert_eq!(bumped(900, time), 900 + REVISION_BUMP, "{time:?}");
        }
    }
}
