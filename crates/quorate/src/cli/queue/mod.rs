//! The queue commands: `topic`, `send`, `take`, `peek`, `ack`, `extend` and `nack`.

mod deliveries;
mod exec;
mod list;
mod messages;
mod redrive;
mod restore;
mod send;
mod settings;
mod take;
mod topic;

use indicatif::{ProgressBar, ProgressStyle};

use super::output::{Outcome, Table};
pub(super) use deliveries::{Ack, Extend, Nack};
pub(super) use send::Send;
pub(super) use take::{Peek, Take};
pub(super) use topic::Topic;

/// The number of messages that one request may have.
const MESSAGES_MAX: u32 = 10_000;

/// Returns an outcome that consists of one number, with its names in JSON and in a table.
fn count_outcome(field: &'static str, heading: &str, count: u64) -> Outcome {
    Outcome::new(None, [count.to_string()])
        .field(field, count)
        .with_table(Table::single(heading, count))
}

/// Returns a number of messages in words, such as `1 message`.
pub(super) fn in_words(count: u64) -> String {
    if count == 1 { "1 message".to_owned() } else { format!("{count} messages") }
}

/// Returns a counter of messages, which is hidden unless stderr is a terminal.
fn progress(verb: &'static str, total: u64) -> ProgressBar {
    let template = "{msg} {human_pos} of {human_len} messages";
    let style = ProgressStyle::with_template(template).expect("it is valid");
    ProgressBar::new(total).with_style(style).with_message(verb)
}
