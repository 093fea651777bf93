//! The recent load on a member by prefix, client and user, for `quorate top`.
//!
//! **Invariants:** each table has a fixed maximum size. Under a high load, most requests cost one
//! atomic addition, and a sample stands for the others.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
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

/// The number of bytes that weigh as much as one request in the order of the rows.
const REQUEST_WEIGHT_BYTES: u64 = 4096;

/// The multiplier of Fibonacci hashing, which is 2^64 divided by the golden ratio.
const HASH_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

const ROWS_MAX: usize = 1024;
const NAME_BYTES_MAX: usize = 96;
const LEVELS_MAX: usize = 3;

/// The load on a member.
#[derive(Debug)]
pub(crate) struct LoadMeter {
    /// The number of requests in the current period.
    requests: AtomicU64,
    periods: Mutex<Periods>,
}

/// The recent load. Each list begins with its busiest row.
pub(crate) struct LoadReport {
    /// The time that the report covers.
    pub(crate) period: Duration,
    pub(crate) prefixes: Vec<Load>,
    pub(crate) clients: Vec<Load>,
    pub(crate) users: Vec<Load>,
}

impl LoadMeter {
    pub(crate) fn new() -> Self {
        let now = Instant::now();
        let periods = Periods { previous: Period::new(now), current: Period::new(now) };
        Self { requests: AtomicU64::new(0), periods: Mutex::new(periods) }
    }

    /// Counts a request. If it must be recorded, returns its weight in the sample.
    pub(crate) fn sample(&self, bytes: usize) -> Option<u64> {
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        if number < EXACT_REQUESTS || bytes >= LARGE_BYTES {
            return Some(1);
        }

        // The hash keeps a periodic workload from always selecting the same request.
        let hash = quorate_codec::fnv1a(number.to_le_bytes()).wrapping_mul(HASH_MULTIPLIER);
        let is_selected = (hash >> 32).is_multiple_of(SAMPLE_WEIGHT);
        is_selected.then_some(SAMPLE_WEIGHT)
    }

    /// Adds `load` to the rows of a prefix, a client and a user. Empty names are skipped.
    pub(crate) fn record(&self, now: Instant, names: [&[u8]; 3], load: &Load) {
        let [prefix, client, user] = names;

        let mut periods = self.periods(now);
        periods.current.prefixes.record(prefix, load);
        periods.current.clients.record(client, load);
        periods.current.users.record(user, load);
    }

    /// Returns the load of the previous period and the current one together.
    pub(crate) fn report(&self, now: Instant) -> LoadReport {
        // Requests need the lock, so the rows are merged and sorted in a copy.
        let Periods { previous, current } = self.periods(now).clone();

        LoadReport {
            period: now.saturating_duration_since(previous.start),
            prefixes: previous.prefixes.merge(current.prefixes).into_busiest(),
            clients: previous.clients.merge(current.clients).into_busiest(),
            users: previous.users.merge(current.users).into_busiest(),
        }
    }

    /// Locks the periods, and begins a new one if it is due.
    fn periods(&self, now: Instant) -> MutexGuard<'_, Periods> {
        let mut periods = self.periods.lock();
        let age = now.saturating_duration_since(periods.current.start);
        if age < PERIOD {
            return periods;
        }

        // After a long silence, the ended period is too old to be reported.
        let ended = mem::replace(&mut periods.current, Period::new(now));
        periods.previous = if age < 2 * PERIOD { ended } else { Period::new(now - PERIOD) };
        self.requests.store(0, Ordering::Relaxed);

        periods
    }
}

#[derive(Clone, Debug)]
struct Periods {
    previous: Period,
    current: Period,
}

#[derive(Clone, Debug)]
struct Period {
    start: Instant,
    prefixes: Table,
    clients: Table,
    users: Table,
}

impl Period {
    fn new(start: Instant) -> Self {
        Self {
            start,
            prefixes: Table::default(),
            clients: Table::default(),
            users: Table::default(),
        }
    }
}

/// The load by name.
#[derive(Clone, Debug, Default)]
struct Table {
    rows: HashMap<Bytes, Load>,
}

impl Table {
    /// Adds `load` to the row `name`, unless that name is empty. Keeps at most [`ROWS_MAX`] rows.
    fn record(&mut self, name: &[u8], load: &Load) {
        if name.is_empty() {
            return;
        }

        let name = &name[..name.len().min(NAME_BYTES_MAX)];
        if let Some(row) = self.rows.get_mut(name) {
            add(row, load);
            return;
        }

        // A full table drops half of its rows at once, so that it is rarely sorted.
        if self.rows.len() == ROWS_MAX {
            let kept = mem::take(self).into_busiest().into_iter().take(ROWS_MAX / 2);
            self.rows.extend(kept.map(|row| (row.name.clone(), row)));
        }

        let name = Bytes::copy_from_slice(name);
        self.rows.insert(name.clone(), Load { name, ..*load });
    }

    /// Returns the sum of two tables.
    fn merge(mut self, other: Self) -> Self {
        for (name, row) in other.rows {
            self.rows.entry(name).and_modify(|sum| add(sum, &row)).or_insert(row);
        }
        self
    }

    /// Returns the rows, with the busiest first.
    fn into_busiest(self) -> Vec<Load> {
        let mut rows: Vec<_> = self.rows.into_values().collect();
        rows.sort_by_cached_key(|row| {
            let weight = row.reads + row.writes + row.bytes / REQUEST_WEIGHT_BYTES;
            (Reverse(weight), row.name.clone())
        });
        rows
    }
}

/// Returns a key's first levels, each of which ends with `/`. A key without a level is unchanged.
pub(crate) fn prefix_of(key: &[u8]) -> &[u8] {
    // The API rejects an empty key, so clients send this one to select all keys. It is no prefix.
    if key == b"\0" {
        return b"";
    }

    // A `/` at the start of a key ends no level.
    let positions = 1..key.len().min(NAME_BYTES_MAX);
    let slashes = positions.filter(|&position| key[position] == b'/');

    match slashes.take(LEVELS_MAX).last() {
        Some(slash) => &key[..=slash],
        None => key,
    }
}

fn add(sum: &mut Load, load: &Load) {
    sum.reads += load.reads;
    sum.writes += load.writes;
    sum.bytes += load.bytes;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_prefix_is_found_among_many_within_bounded_memory() {
        let meter = LoadMeter::new();
        let now = Instant::now();

        for number in 0..200_000 {
            let key = if number % 4 == 0 { "/a/b/c/d/e".to_owned() } else { format!("{number}/k") };
            let Some(writes) = meter.sample(0) else { continue };
            let load = Load { writes, ..Load::default() };
            meter.record(now, [prefix_of(key.as_bytes()), b"", b""], &load);
        }

        let LoadReport { prefixes, clients, .. } = meter.report(now + PERIOD);
        assert!(prefixes.len() <= ROWS_MAX && clients.is_empty());
        assert_eq!(prefixes[0].name, "/a/b/c/");
        assert!((45_000..55_000).contains(&prefixes[0].writes), "{:?}", prefixes[0]);

        assert_eq!(meter.report(now + 2 * PERIOD).prefixes, []);
    }
}
