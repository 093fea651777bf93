//! The queue commands: `topic`, `send`, `take`, `peek`, `ack`, `extend` and `nack`.

mod deliveries;
mod exec;
mod ids;
mod list;
mod messages;
mod plain_take;
mod program;
mod purge;
mod redrive;
mod send;
mod send_lines;
mod settings;
mod take;
mod topic;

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
