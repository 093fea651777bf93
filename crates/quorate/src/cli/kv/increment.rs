//! `increment`: adds a number to a key atomically.

use std::ffi::OsString;

use clap::Args;
use quorate_client::IncrementOptions;
use quorate_client::message::IncrementResponse;
use serde::Serialize;

use crate::cli::argument;
use crate::cli::failure::Failure;
use crate::cli::output::json::Object;
use crate::cli::output::{Report, Style, text};
use crate::cli::session::Session;

const EXAMPLES: &str = "\
Examples:
  quorate increment visits                add 1, and print the sum
  quorate increment stock -3              subtract 3
  quorate increment tries/ada --ttl 1m    count until a minute after the first try

A missing key counts as 0, and an existing key keeps its expiry. If the value is not a decimal
64-bit integer, or if the sum overflows, nothing changes and the exit status is 1.";

/// Add a number to a key atomically, and print the sum
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Increment {
    /// The key
    #[arg(allow_negative_numbers = true)]
    key: OsString,

    /// The number to add, which may be negative
    #[arg(default_value_t = 1, allow_negative_numbers = true, value_parser = parse_by)]
    by: i64,

    /// If the key has no expiry yet, give it this time to live, in seconds or with a unit
    #[arg(long, value_parser = argument::parse_ttl)]
    ttl: Option<i64>,
}

impl Increment {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let key = argument::bytes(self.key);
        if key.is_empty() {
            return Err(Failure::new("the key is empty; use a key of at least one byte"));
        }

        let ttl = self.ttl.unwrap_or(0);
        let options = IncrementOptions::new().ttl(ttl);
        let response = session.client.increment(key, self.by, options).await?;
        session.print(&response)
    }
}

fn parse_by(text: &str) -> Result<i64, &'static str> {
    text.parse().map_err(|_| "use a signed 64-bit integer, such as 5 or -1")
}

impl Report for IncrementResponse {
    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        text(out, self.value);
    }

    fn json(&self, style: Style) -> impl Serialize {
        Object::response(self.header, style)
            .field("value", self.value)
            .optional("lease", self.lease)
    }
}
