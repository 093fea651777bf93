//! `send`: appends messages to a topic.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate_client::Batch;
use quorate_config::duration;
use quorate_server::MESSAGE_BYTES_MAX;

use super::send_lines;
use crate::cli::failure::Failure;
use crate::cli::output::{Outcome, Table};
use crate::cli::session::Session;
use crate::cli::{argument, input};
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate send jobs 'build main'      prints the id of the message
  quorate send jobs one two three     send three messages atomically, in this order
  quorate send jobs < file            send the exact contents of the file
  quorate send jobs --lines < file    send each line as a message
  quorate send jobs x --delay 10m     no worker receives it within ten minutes
  quorate send jobs -- \"$text\"        after --, an argument may begin with a dash

With --lines, the input may have any length, and each line is sent as soon as it arrives. Blank
lines are skipped. After a failure, the error says from which line to continue.

Fails if the topic does not exist; create it with `quorate topic create jobs`. The maximum size of
a message is 1,000,000 bytes.";

/// Send messages to a topic
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Send {
    /// The topic
    topic: String,

    /// One or more messages; read from standard input if omitted, or if it is -
    #[arg(value_name = "MESSAGE", allow_negative_numbers = true)]
    messages: Vec<OsString>,

    /// Send each line of standard input as a message, in order
    #[arg(long)]
    lines: bool,

    /// With --lines, skip the lines before this one, to continue after a failure
    #[arg(long, value_name = "NUMBER", requires = "lines")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    from_line: Option<u64>,

    /// Time before workers can take the messages, such as 10m (at most 365d)
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_period)]
    delay: Option<Duration>,
}

impl Send {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let delay = self.delay.unwrap_or_default();
        if self.lines {
            if !self.messages.is_empty() && self.messages != ["-"] {
                return Err(Failure::usage(
                    "--lines reads standard input; run: quorate send TOPIC --lines < FILE",
                ));
            }
            return send_lines::run(session, &self.topic, delay, self.from_line.unwrap_or(1)).await;
        }

        let messages = read_messages(self.messages)?;

        // The messages of one append have consecutive ids, so the server returns only the first.
        let count = messages.len();
        let batch = Batch::new(messages).delay(delay);
        let first_id = session.client.append(self.topic, batch).await?;
        let ids: Vec<u64> = (first_id..).take(count).collect();

        let lines: Vec<String> = ids.iter().map(u64::to_string).collect();
        let table = Table::new(["ID"], lines.iter().map(|id| [id.clone()]));
        session.print(&Outcome::new(None, lines).field("ids", ids).with_table(table))
    }
}

/// Returns the messages of the arguments, or the one on standard input.
fn read_messages(arguments: Vec<OsString>) -> Result<Vec<Bytes>, Failure> {
    let names_input = arguments.iter().any(|word| argument::names_input(word));

    if names_input && arguments.len() > 1 {
        return Err(Failure::usage(
            "'-' means standard input, which must be the only message; to send a dash, write -- \
             before the messages",
        ));
    }
    if names_input || arguments.is_empty() {
        let message = input::not_empty("message", "send TOPIC", MESSAGE_BYTES_MAX)
            .map_err(|failure| failure.with_advice("to send each line, add --lines"))?;
        if io::stderr().is_terminal() && message.trim_ascii_end().contains(&b'\n') {
            note("The input is sent as one message. To send each line as one, add --lines.");
        }
        return Ok(vec![message]);
    }

    Ok(arguments.into_iter().map(argument::bytes).collect())
}
