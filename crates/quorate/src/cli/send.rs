//! `send`: puts messages at the end of a topic.

use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use serde::Serialize;

use super::failure::Failure;
use super::options::ClientOptions;
use super::output::{Report, Style, Table, line};
use super::{Session, kv, put};

const EXAMPLES: &str = "\
Examples:
  quorate send jobs 'build main'      prints the id of the message
  quorate send jobs one two three     append three messages atomically, in this order
  quorate send jobs < file            send the exact contents of the file
  quorate send jobs -- -x             use -- before an argument that begins with a dash

Fails if the topic does not exist; create it with `quorate topic create jobs`. The maximum size of
a message is 1,000,000 bytes.";

/// Append messages to a topic
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Send {
    /// The topic
    topic: String,

    /// One or more messages; read from standard input if omitted
    #[arg(value_name = "MESSAGE", allow_negative_numbers = true)]
    messages: Vec<OsString>,

    #[command(flatten)]
    pub(super) options: ClientOptions,
}

impl Send {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let messages: Vec<Bytes> = match self.messages.is_empty() {
            true => vec![put::stdin("the message")?.into()],
            false => self.messages.into_iter().map(kv::bytes).collect(),
        };
        let ids = u64::try_from(messages.len()).map_err(|error| Failure::new(error.to_string()))?;
        let first = session.client.append(self.topic, messages).await?;
        session.print(&Sent { ids: (first..first + ids).collect() })
    }
}

/// The result of `send`.
#[derive(Clone, Serialize)]
pub(super) struct Sent {
    ids: Vec<u64>,
}

impl Report for Sent {
    type Json = Self;

    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        self.ids.iter().for_each(|id| line(out, id.to_string().as_bytes(), Style::Plain));
    }

    fn json(&self, _: Style) -> Self {
        self.clone()
    }

    fn table(&self, _: Style) -> Option<Table> {
        let mut table = Table::new(["ID"]);
        self.ids.iter().for_each(|id| table.row([id.to_string()]));
        Some(table)
    }
}
