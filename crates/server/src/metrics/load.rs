//! The recent load on a member by prefix, client and user, for `quorate top`.
//!
//! **Invariants:** each table has a fixed maximum size. Under a high load, most requests cost one
//! atomic addition, and a sample stands for the others.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::v1::Load;
use tokio::time::Instant;

/// The length of a period. A report covers the current period and the previous one.
const PERIOD: Duration = Duration::from_secs(10);

/// The number of requests in a period that are all recorded.
const EXACT_REQUESTS: u64 = 2048;

/// The number of later requests for which one stands.
const SAMPLE_WEIGHT: u64 = 32;

/// The size from which a request is always recorded.
const LARGE_BYTES: usize = 64 << 10;

const ROWS_MAX: usize = 1024;
const NAME_BYTES_MAX: usize = 96;
const LEVELS_MAX: usize = 3;

/// The tables of prefixes, clients and users.
type Tables = [HashMap<Bytes, Load>; 3];

/// The load on a member.
#[derive(Debug)]
pub(crate) struct LoadMeter {
    /// The number of requests in the current period.
    requests: AtomicU64,
    periods: Mutex<Periods>,
}

#[derive(Debug)]
struct Periods {
    /// The previous period and the current one, each with its start.
    both: [(Instant, Tables); 2],
}

impl LoadMeter {
    pub(crate) fn new() -> Self {
        let both = [(); 2].map(|()| (Instant::now(), Tables::default()));
        Self { requests: AtomicU64::new(0), periods: Mutex::new(Periods { both }) }
    }

    /// Counts a request. If it must be recorded, returns its weight in the sample.
    pub(crate) fn sample(&self, bytes: usize) -> Option<u64> {
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        if number < EXACT_REQUESTS || LARGE_BYTES <= bytes {
            return Some(1);
        }
        // The hash keeps a periodic workload from always selecting the same request.
        let hash = quorate_codec::fnv1a(number.to_le_bytes()).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (hash >> 32).is_multiple_of(SAMPLE_WEIGHT).then_some(SAMPLE_WEIGHT)
    }

    /// Adds `load` to the rows of a prefix, a client and a user. Empty names are skipped.
    pub(crate) fn record(&self, now: Instant, names: [&[u8]; 3], load: &Load) {
        let mut periods = self.periods(now);
        for (table, name) in periods.both[1].1.iter_mut().zip(names).filter(|it| !it.1.is_empty()) {
            let name = &name[..name.len().min(NAME_BYTES_MAX)];
            if let Some(row) = table.get_mut(name) {
                add(row, load);
                continue;
            }
            if table.len() == ROWS_MAX {
                let kept = busiest(std::mem::take(table)).into_iter().take(ROWS_MAX / 2);
                table.extend(kept.map(|row| (row.name.clone(), row)));
            }
            let name = Bytes::copy_from_slice(name);
            table.insert(name.clone(), Load { name, ..*load });
        }
    }

    /// Returns the covered time, and the prefixes, clients and users, the busiest first.
    pub(crate) fn report(&self, now: Instant) -> (Duration, [Vec<Load>; 3]) {
        let [(begun, mut sums), (_, current)] = self.periods(now).both.clone();
        for (sum, table) in sums.iter_mut().zip(current) {
            for (name, row) in table {
                sum.entry(name).and_modify(|sum| add(sum, &row)).or_insert(row);
            }
        }
        (now.saturating_duration_since(begun), sums.map(busiest))
    }

    /// Locks the periods, and begins a new one if it is due.
    fn periods(&self, now: Instant) -> MutexGuard<'_, Periods> {
        let mut periods = self.periods.lock().unwrap_or_else(PoisonError::into_inner);
        let age = now.saturating_duration_since(periods.both[1].0);
        if PERIOD <= age {
            let ended = std::mem::replace(&mut periods.both[1], (now, Tables::default()));
            periods.both[0] =
                if age < 2 * PERIOD { ended } else { (now - PERIOD, Tables::default()) };
            self.requests.store(0, Ordering::Relaxed);
        }
        periods
    }
}

/// Returns a key's first levels, each of which ends with `/`. A key without a level is unchanged.
pub(crate) fn prefix_of(key: &[u8]) -> &[u8] {
    let ends = key.iter().enumerate().take(NAME_BYTES_MAX).skip(1).filter(|it| *it.1 == b'/');
    ends.take(LEVELS_MAX).last().map_or(key, |(end, _)| &key[..=end])
}

fn add(sum: &mut Load, load: &Load) {
    sum.reads += load.reads;
    sum.writes += load.writes;
    sum.bytes += load.bytes;
}

/// Sorts the rows of a table. A request weighs as much as four kibibytes of data.
fn busiest(table: HashMap<Bytes, Load>) -> Vec<Load> {
    let mut rows = Vec::from_iter(table.into_values());
    rows.sort_by_cached_key(|it| {
        (Reverse(it.reads + it.writes + it.bytes / 4096), it.name.clone())
    });
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_prefix_is_found_among_many_within_bounded_memory() {
        let (meter, now) = (LoadMeter::new(), Instant::now());
        for number in 0..200_000 {
            let key = if number % 4 == 0 { "/a/b/c/d/e".to_owned() } else { format!("{number}/k") };
            let Some(writes) = meter.sample(0) else { continue };
            let load = Load { writes, ..Load::default() };
            meter.record(now, [prefix_of(key.as_bytes()), b"", b""], &load);
        }
        let (_, [prefixes, clients, _]) = meter.report(now + PERIOD);
        assert!(prefixes.len() <= ROWS_MAX && clients.is_empty());
        assert_eq!(prefixes[0].name, "/a/b/c/");
        assert!((45_000..55_000).contains(&prefixes[0].writes), "{:?}", prefixes[0]);
        assert_eq!(meter.report(now + 2 * PERIOD).1[0], []);
    }
}
