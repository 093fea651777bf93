//! The metrics of a member as one page, in the text format of Prometheus.

use prometheus::TextEncoder;
use prometheus::proto::{
    Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType,
};
use quorate_node::Durations;

/// The content type of the page.
pub(super) const FORMAT: &str = prometheus::TEXT_FORMAT;

/// The names and values of labels.
pub(super) type Labels = Vec<(&'static str, String)>;

/// A builder for the metrics page.
#[derive(Debug, Default)]
pub(super) struct Page {
    families: Vec<MetricFamily>,
}

impl Page {
    pub(super) fn gauge(&mut self, name: &str, help: &str, value: f64) {
        self.gauges(name, help, [(vec![], value)]);
    }

    pub(super) fn gauges(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, f64)>,
    ) {
        self.add(name, help, MetricType::GAUGE, values, |metric, value| {
            let mut gauge = Gauge::default();
            gauge.set_value(value);
            metric.set_gauge(gauge);
        });
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: f64) {
        self.counters(name, help, [(vec![], value)]);
    }

    pub(super) fn counters(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, f64)>,
    ) {
        self.add(name, help, MetricType::COUNTER, values, |metric, value| {
            let mut counter = Counter::default();
            counter.set_value(value);
            metric.set_counter(counter);
        });
    }

    pub(super) fn histogram(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, Durations)>,
    ) {
        // etcd has a few histograms in milliseconds.
        let scale = if name.ends_with("_milliseconds") { 1e3 } else { 1.0 };
        self.add(name, help, MetricType::HISTOGRAM, values, |metric, durations| {
            let bucket = |&(bound, count): &(std::time::Duration, u64)| {
                let mut bucket = Bucket::default();
                bucket.set_upper_bound(bound.as_secs_f64() * scale);
                bucket.set_cumulative_count(count);
                bucket
            };
            let mut histogram = Histogram::default();
            histogram.set_bucket(durations.at_most.iter().map(bucket).collect());
            histogram.set_sample_count(durations.count);
            histogram.set_sample_sum(durations.sum.as_secs_f64() * scale);
            metric.set_histogram(histogram);
        });
    }

    /// Adds a metric family. Skips an empty family, which the format does not allow.
    fn add<T>(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        values: impl IntoIterator<Item = (Labels, T)>,
        set: impl Fn(&mut Metric, T),
    ) {
        let metric = |(labels, value): (Labels, T)| {
            let mut metric = Metric::default();
            metric.set_label(labels.into_iter().map(label).collect());
            set(&mut metric, value);
            metric
        };
        let metrics: Vec<_> = values.into_iter().map(metric).collect();
        if metrics.is_empty() {
            return;
        }
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        family.set_metric(metrics);
        self.families.push(family);
    }

    /// Renders the page in the text format.
    pub(super) fn text(&self) -> prometheus::Result<String> {
        TextEncoder::new().encode_to_string(&self.families)
    }
}

fn label((name, value): (&'static str, String)) -> LabelPair {
    let mut pair = LabelPair::default();
    pair.set_name(name.to_owned());
    pair.set_value(value);
    pair
}

/// Converts a number to a sample. Precision is lost above 2^53, which no metric reaches.
pub(super) fn number(value: u64) -> f64 {
    value as f64
}

/// Converts true to 1 and false to 0.
pub(super) fn flag(value: bool) -> f64 {
    f64::from(u8::from(value))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_node::DurationHistogram;

    use super::*;

    static BOUNDS: [Duration; 2] = [Duration::from_millis(1), Duration::from_secs(2)];

    #[test]
    fn the_text_is_what_prometheus_reads() {
        let mut page = Page::default();
        page.gauge("a", "An a.", number(7));
        page.counters("b_total", "All\nb.", [(vec![("To", "x\"y".to_owned())], 1.0)]);
        page.gauges("none", "Not there.", []);
        let counts = DurationHistogram::new(&BOUNDS);
        counts.add(Duration::from_millis(500));
        counts.add(Duration::from_secs(3));
        page.histogram("c_seconds", "C.", [(vec![], counts.read())]);
        let expected = "\
# HELP a An a.
# TYPE a gauge
a 7
# HELP b_total All\\nb.
# TYPE b_total counter
b_total{To=\"x\\\"y\"} 1
# HELP c_seconds C.
# TYPE c_seconds histogram
c_seconds_bucket{le=\"0.001\"} 0
c_seconds_bucket{le=\"2\"} 1
c_seconds_bucket{le=\"+Inf\"} 2
c_seconds_sum 3.5
c_seconds_count 2
";
        assert_eq!(page.text().unwrap(), expected);
    }
}
