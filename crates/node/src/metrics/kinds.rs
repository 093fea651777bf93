//! The kinds of metrics, and the macro that declares a table of them.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Declares a struct whose fields are metrics, and implements [`Default`] and [`Table`] for it.
///
/// A row has the form `field: Kind(buckets) = "name" {"label" = "value"}`. Only a histogram has
/// buckets, and the label is optional. The first line of the row's comment is the help text.
#[doc(hidden)]
#[macro_export]
macro_rules! metric_table {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $table:ident {$(
            #[doc = $help:literal]
            $(#[$details:meta])*
            $field:ident: $kind:ident $(($bounds:expr))? = $name:literal
                $({$($label:literal = $value:literal),+})?,
        )*}
    ) => {
        $(#[$attribute])*
        #[derive(Debug)]
        #[non_exhaustive]
        $visibility struct $table {
            $(#[doc = $help] $(#[$details])* $visibility $field: $crate::internal::metrics::$kind,)*
        }

        impl Default for $table {
            fn default() -> Self {
                Self { $($field: $crate::internal::metrics::$kind::new($($bounds)?),)* }
            }
        }

        impl $crate::internal::metrics::Table for $table {
            fn rows(&self) -> Vec<$crate::internal::metrics::Row<'_>> {
                vec![$($crate::internal::metrics::Row {
                    name: $name,
                    help: $help.trim(),
                    labels: &[$($(($label, $value)),+)?],
                    sample: self.$field.sample(),
                },)*]
            }
        }
    };
}

/// A set of metrics that a program can export without knowing each of them.
pub trait Table {
    /// Returns each metric with its current value.
    fn rows(&self) -> Vec<Row<'_>>;
}

/// One series of a [`Table`]. Series that differ only in their labels have the same name.
#[derive(Clone, Copy, Debug)]
pub struct Row<'a> {
    /// The name for Prometheus. If etcd has the same metric, this is etcd's name.
    pub name: &'static str,
    /// The meaning, in one line.
    pub help: &'static str,
    /// The names and values of the labels.
    pub labels: &'static [(&'static str, &'static str)],
    /// The kind and the value.
    pub sample: Sample<'a>,
}

/// The value of a metric. Durations are in seconds.
#[derive(Clone, Copy, Debug)]
pub enum Sample<'a> {
    /// A number that only grows.
    Counter(f64),
    /// A number that may also fall.
    Gauge(f64),
    /// A distribution of durations.
    Histogram(&'a Histogram),
}

/// A number that starts at zero and only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Creates a counter at zero.
    #[must_use]
    pub const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    /// Adds one.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds `amount`.
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Relaxed);
    }

    /// Returns the current value.
    pub fn value(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Returns the value for a [`Row`].
    pub fn sample(&self) -> Sample<'_> {
        Sample::Counter(self.value() as f64)
    }
}

/// A number that starts at zero and may rise or fall.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// Creates a gauge at zero.
    #[must_use]
    pub const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    /// Adds 1 until the returned guard is dropped.
    #[must_use]
    pub fn raise(&self) -> impl Drop {
        self.add(1);
        Raised { gauge: self }
    }

    /// Replaces the value.
    pub fn set(&self, value: u64) {
        self.0.store(value, Relaxed);
    }

    /// Adds `amount`.
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Relaxed);
    }

    /// Returns the current value.
    pub fn value(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Returns the value for a [`Row`].
    pub fn sample(&self) -> Sample<'_> {
        Sample::Gauge(self.value() as f64)
    }
}

/// The guard of [`Gauge::raise`].
struct Raised<'a> {
    gauge: &'a Gauge,
}

impl Drop for Raised<'_> {
    fn drop(&mut self) {
        let Gauge(value) = self.gauge;
        value.fetch_sub(1, Relaxed);
    }
}

/// The longest of all recorded durations.
#[derive(Debug, Default)]
pub struct Longest(AtomicU64);

impl Longest {
    /// Creates the metric with a duration of zero.
    #[must_use]
    pub const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    /// Records one duration.
    pub fn record(&self, duration: Duration) {
        self.0.fetch_max(nanos(duration), Relaxed);
    }

    /// Returns the current value.
    pub fn value(&self) -> Duration {
        Duration::from_nanos(self.0.load(Relaxed))
    }

    /// Returns the value for a [`Row`].
    pub fn sample(&self) -> Sample<'_> {
        Sample::Gauge(self.value().as_secs_f64())
    }
}

/// A lock-free histogram of durations. A reader may see its buckets at slightly different moments.
#[derive(Debug)]
pub struct Histogram {
    bounds: Box<[Duration]>,
    /// The size of each bucket, not cumulative. An extra last bucket holds the durations above all
    /// bounds.
    counts: Box<[Counter]>,
    /// The sum of all durations in nanoseconds. It overflows only after 584 years.
    nanos: Counter,
}

impl Histogram {
    /// Creates a histogram with these upper bounds, which must be in ascending order.
    #[doc(hidden)]
    pub fn new(bounds: impl IntoIterator<Item = Duration>) -> Self {
        let bounds: Box<[_]> = bounds.into_iter().collect();
        assert!(bounds.is_sorted(), "the bounds must be in ascending order");

        let counts = (0..=bounds.len()).map(|_| Counter::new()).collect();
        Self { bounds, counts, nanos: Counter::new() }
    }

    /// Records one duration.
    #[doc(hidden)]
    pub fn record(&self, duration: Duration) {
        let bucket = self.bounds.partition_point(|bound| *bound < duration);
        self.counts[bucket].increment();
        self.nanos.add(nanos(duration));
    }

    /// Returns each upper bound with the number of durations up to that bound, and the total number
    /// of durations.
    pub fn buckets(&self) -> (Vec<(Duration, u64)>, u64) {
        let mut buckets = Vec::new();
        let mut total = 0;

        for (position, count) in self.counts.iter().enumerate() {
            total += count.value();

            // The last bucket has no bound, so it counts only towards the total.
            if let Some(bound) = self.bounds.get(position) {
                buckets.push((*bound, total));
            }
        }

        (buckets, total)
    }

    /// Returns the sum of all durations.
    pub fn sum(&self) -> Duration {
        Duration::from_nanos(self.nanos.value())
    }

    /// Returns the value for a [`Row`].
    pub const fn sample(&self) -> Sample<'_> {
        Sample::Histogram(self)
    }
}

/// Returns `count` bounds that begin at `first_micros` microseconds and double each time.
pub fn doubling(first_micros: u64, count: u32) -> impl Iterator<Item = Duration> {
    (0..count).map(move |index| Duration::from_micros(first_micros << index))
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(2)];

    #[test]
    fn a_new_histogram_has_an_empty_bucket_for_each_bound() {
        let first_micros = 1000;
        let bound_count = 2;
        let histogram = Histogram::new(doubling(first_micros, bound_count));

        let (buckets, total) = histogram.buckets();
        assert_eq!(buckets, [(BOUNDS[0], 0), (BOUNDS[1], 0)]);
        assert_eq!(total, 0);
    }

    #[test]
    fn histogram_buckets_are_cumulative() {
        let histogram = Histogram::new(BOUNDS);

        // Two durations belong to each bucket, which includes its bound. Two exceed all bounds.
        for micros in [0, 1000, 1001, 2000, 2001, 90_000] {
            histogram.record(Duration::from_micros(micros));
        }

        let (buckets, total) = histogram.buckets();
        assert_eq!(buckets, [(BOUNDS[0], 2), (BOUNDS[1], 4)]);
        assert_eq!(total, 6);
        assert_eq!(histogram.sum(), Duration::from_micros(96_002));
    }
}
