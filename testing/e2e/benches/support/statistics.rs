//! Medians and percentiles. Without samples, each of them is NaN.

use std::time::Duration;

pub(crate) fn median(figures: &[f64]) -> f64 {
    nth_smallest(figures, figures.len() / 2)
}

/// Formats the median and the quartiles.
pub(crate) fn spread(figures: &[f64]) -> String {
    let at = |quarter: usize| nth_smallest(figures, figures.len().saturating_sub(1) * quarter / 4);
    format!("{:.3} ({:.2} to {:.2})", median(figures), at(1), at(3))
}

/// Returns a quantile of sorted latencies. A `per_mille` of 1,000 selects the maximum.
pub(crate) fn latency_ms(sorted: &[Duration], per_mille: usize) -> f64 {
    let latency = sorted.get(sorted.len() * per_mille / 1000).or(sorted.last());
    latency.map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e3)
}

fn nth_smallest(figures: &[f64], rank: usize) -> f64 {
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(rank).copied().unwrap_or(f64::NAN)
}
