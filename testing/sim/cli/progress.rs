//! Progress bars on standard error. They are hidden unless it is a terminal.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use quorate_sim::{Finished, Progress};

use crate::count;

/// The interval at which an idle bar is redrawn.
const TICK: Duration = Duration::from_millis(500);

/// The progress bar of a batch.
#[derive(Debug)]
pub(crate) struct BatchBar {
    bar: ProgressBar,
    started: Instant,
    jobs: u64,
    seeds: u64,
    simulated: u64,
    failed: u64,
}

impl BatchBar {
    pub(crate) fn new(seeds: u64, jobs: u64) -> Self {
        let bar = begin(seeds, "{bar:24} {pos} of {len} seeds, {msg}, {eta} left");
        bar.set_message("0 failed");
        Self { bar, started: Instant::now(), jobs, seeds: 0, simulated: 0, failed: 0 }
    }

    /// Records a finished seed.
    pub(crate) fn on_finished(&mut self, finished: &Finished) {
        self.seeds += 1;
        self.simulated += finished.outcome.simulated;
        self.failed += u64::from(finished.failure.is_some());

        let Self { seeds, simulated, failed, jobs, .. } = *self;
        let elapsed = self.started.elapsed();
        let each = tenths(seeds.saturating_mul(1_000_000), elapsed, 1);
        let times = tenths(simulated, elapsed, jobs);
        self.bar.set_message(format!(
            "{each} seeds/s, {times} times real time per job, {failed} failed"
        ));
        self.bar.inc(1);
    }

    /// Prints a line above the bar immediately.
    pub(crate) fn print(&self, line: &str) {
        // A write error is ignored, because the final report repeats the line.
        self.bar.suspend(|| drop(writeln!(io::stderr().lock(), "{line}")));
    }

    /// Removes the bar and returns the elapsed time.
    pub(crate) fn finish(self) -> Duration {
        self.bar.finish_and_clear();
        self.started.elapsed()
    }
}

/// The progress bar of the shrinker.
#[derive(Debug)]
pub(crate) struct ShrinkBar(ProgressBar);

impl ShrinkBar {
    pub(crate) fn new(seed: u64, budget: u32) -> Self {
        let template = "{bar:24} {pos} of at most {len} runs, {msg}";
        let bar = begin(u64::from(budget), template);
        bar.set_message(format!("shrinking seed {seed}"));
        Self(bar)
    }

    pub(crate) fn on_progress(&self, progress: &Progress) {
        let Progress { runs, faults, events, .. } = progress;
        let faults = count(u64::try_from(*faults).unwrap_or(u64::MAX), "fault");
        self.0.set_message(format!("{faults} left, fails at event {events}"));
        self.0.set_position(u64::from(*runs));
    }

    pub(crate) fn finish(self) {
        self.0.finish_and_clear();
    }
}

fn begin(length: u64, template: &str) -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }

    let bar = ProgressBar::with_draw_target(Some(length), ProgressDrawTarget::stderr());
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    bar.set_style(style.progress_chars("=> "));
    bar.enable_steady_tick(TICK);
    bar
}

/// Formats a rate per second and per job, with one decimal. `millionths` is the total amount
/// multiplied by one million, such as simulated time in microseconds.
pub(crate) fn tenths(millionths: u64, elapsed: Duration, jobs: u64) -> String {
    let each = elapsed.as_micros().max(1) * u128::from(jobs.max(1));
    let tenths = u128::from(millionths) * 10 / each;
    format!("{}.{}", tenths / 10, tenths % 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_have_one_decimal() {
        let second = Duration::from_secs(1);
        assert_eq!(tenths(1_000_000, second, 1), "1.0");
        assert_eq!(tenths(123_456_789, second * 2, 3), "20.5");
        assert_eq!(tenths(u64::MAX, Duration::ZERO, 0), "18446744073709551615.0");
    }
}
