//! The commands that read or write more keys than one request can hold, and their shared parts.

mod change;
pub(in crate::cli) mod export;
pub(in crate::cli) mod import;
mod pager;
pub(super) mod pairs;
pub(in crate::cli) mod revert;
mod stash;
mod write;

use indicatif::{ProgressBar, ProgressStyle};

/// Returns a counter of keys, which is hidden unless stderr is a terminal.
fn progress(verb: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg} {human_pos} keys").expect("it is valid");
    ProgressBar::no_length().with_style(style).with_message(verb)
}

/// Returns a number of keys in words, such as `1 key`.
pub(super) fn keys(count: impl ToString) -> String {
    let count = count.to_string();
    if count == "1" { "1 key".to_owned() } else { format!("{count} keys") }
}
