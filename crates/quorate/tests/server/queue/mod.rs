//! Topics: waiting consumers, retries, acknowledgements, jobs, space and transactions.

mod acks;
mod calls;
mod failover;
mod jobs;
mod outages;
mod retries;
mod space;
mod transactions;
mod waits;
mod workers;

use quorate_client::message::Message;

fn bodies(messages: &[Message]) -> Vec<String> {
    messages.iter().map(|message| String::from_utf8(message.body.to_vec()).unwrap()).collect()
}
