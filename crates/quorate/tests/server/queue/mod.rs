//! Topics: waiting consumers, retries and acknowledgements.

mod acks;
mod retries;
mod waits;
mod workers;

use quorate_client::message::Message;

fn bodies(messages: &[Message]) -> Vec<String> {
    messages.iter().map(|message| String::from_utf8(message.body.to_vec()).unwrap()).collect()
}
