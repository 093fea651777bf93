//! The progress of long work, which only a terminal shows.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// Returns a progress bar, which is hidden unless stderr is a terminal.
pub(in crate::cli) fn progress_bar() -> ProgressBar {
    let template = "{bar:24} {bytes} of about {total_bytes}, {bytes_per_sec}";
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    ProgressBar::no_length().with_style(style)
}

/// Runs work of unknown length, and shows its time if stderr is a terminal.
pub(in crate::cli) fn with_spinner<T>(activity: &'static str, work: impl FnOnce() -> T) -> T {
    let style = ProgressStyle::with_template("{msg}, {elapsed}").expect("the template is valid");
    let spinner = ProgressBar::new_spinner().with_style(style).with_message(activity);
    spinner.enable_steady_tick(Duration::from_secs(1));

    let result = work();
    spinner.finish_and_clear();
    result
}
