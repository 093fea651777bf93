//! The metrics of a member as one page, in the text format of Prometheus.

use prometheus::TextEncoder;
use prometheus::proto::{
    Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType,
};

use crate::metrics::{self, Sample, Table};

/// The content type of the page.
pub const FORMAT: &str = prometheus::TEXT_FORMAT;

/// A builder for the metrics page.
#[derive(Debug, Default)]
pub struct Page {
    families: Vec<MetricFamily>,
}

impl Page {
    /// Adds a gauge without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.add(name, help, &[], gauge(value));
    }

    /// Adds a counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.add(name, help, &[], counter(value));
    }

    /// Adds all rows of a table, with `labels` beside their own.
    pub fn table(&mut self, table: &impl Table, labels: &[(&str, &str)]) {
        for row in table.rows() {
            let labels = [labels, row.labels].concat();
            self.add(row.name, row.help, &labels, row.sample);
        }
    }

    /// Adds one series. Series of the same name form a family, which the page lists once.
    pub fn add(&mut self, name: &str, help: &str, labels: &[(&str, &str)], sample: Sample<'_>) {
        // Scripts match etcd's text, in which the labels are sorted.
        let mut labels: Vec<_> = labels.iter().map(label).collect();
        labels.sort_unstable_by(|one, other| one.name().cmp(other.name()));

        let mut metric = Metric::default();
        metric.set_label(labels);
        let kind = set_value(&mut metric, name, sample);

        if let Some(family) = self.families.iter_mut().rfind(|family| family.name() == name) {
            family.mut_metric().push(metric);
            return;
        }

        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        family.set_metric(vec![metric]);
        self.families.push(family);
    }

    /// Renders the page in the text format.
    ///
    /// # Errors
    /// Fails if a series has an empty name.
    pub fn text(&self) -> prometheus::Result<String> {
        TextEncoder::new().encode_to_string(&self.families)
    }
}

/// Stores a sample in a series of the family `name`, and returns its type.
fn set_value(metric: &mut Metric, name: &str, sample: Sample<'_>) -> MetricType {
    match sample {
        Sample::Counter(value) => {
            let mut counter = Counter::default();
            counter.set_value(value);
            metric.set_counter(counter);
            MetricType::COUNTER
        }
        Sample::Gauge(value) => {
            let mut gauge = Gauge::default();
            gauge.set_value(value);
            metric.set_gauge(gauge);
            MetricType::GAUGE
        }
        Sample::Histogram(durations) => {
            // etcd has a few histograms in milliseconds.
            let units_per_second = if name.ends_with("_milliseconds") { 1e3 } else { 1.0 };
            metric.set_histogram(histogram(durations, units_per_second));
            MetricType::HISTOGRAM
        }
    }
}

fn label(&(name, value): &(&str, &str)) -> LabelPair {
    let mut pair = LabelPair::default();
    pair.set_name(name.to_owned());
    pair.set_value(value.to_owned());
    pair
}

/// Converts a histogram of durations to the unit of its metric.
fn histogram(durations: &metrics::Histogram, units_per_second: f64) -> Histogram {
    let (buckets, count) = durations.buckets();
    let buckets = buckets.into_iter().map(|(bound, count)| {
        let mut bucket = Bucket::default();
        bucket.set_upper_bound(bound.as_secs_f64() * units_per_second);
        bucket.set_cumulative_count(count);
        bucket
    });

    let mut histogram = Histogram::default();
    histogram.set_bucket(buckets.collect());
    histogram.set_sample_count(count);
    histogram.set_sample_sum(durations.sum().as_secs_f64() * units_per_second);
    histogram
}

/// Converts a number to a sample. Precision is lost above 2^53, which no metric reaches.
pub fn gauge(value: impl Into<u64>) -> Sample<'static> {
    Sample::Gauge(value.into() as f64)
}

/// Converts a count to a sample.
pub const fn counter(value: u64) -> Sample<'static> {
    Sample::Counter(value as f64)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_text_is_what_prometheus_reads() {
        let mut page = Page::default();
        page.gauge("a", "An a.", 7);
        page.add("b_total", "All\nb.", &[("To", "x\"y")], counter(1));

        let counts = metrics::Histogram::new([1, 2000].map(Duration::from_millis));
        counts.record(Duration::from_millis(500));
        counts.record(Duration::from_secs(3));
        page.add("c_seconds", "C.", &[], counts.sample());
        page.add("b_total", "All\nb.", &[("To", "z")], counter(2));

        let expected = "\
# HELP a An a.
# TYPE a gauge
a 7
# HELP b_total All\\nb.
# TYPE b_total counter
b_total{To=\"x\\\"y\"} 1
b_total{To=\"z\"} 2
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
