//! `compact`: discards the history before a revision.

use clap::Args;
use quorate_client::CompactOptions;
use quorate_client::message::CompactionResponse;
use serde::Serialize;

use crate::cli::Session;
use crate::cli::failure::Failure;
use crate::cli::options::ClientOptions;
use crate::cli::output::json::Header;
use crate::cli::output::{Report, Style, Table, line};

const EXAMPLES: &str = "\
Examples:
  quorate compact 100               revisions before 100 can no longer be read
  quorate compact 100 --physical    also wait until their memory has been freed

The latest version of each key is always kept. `get KEY -w json` shows the current revision.
By default, the cluster automatically compacts history that is older than one hour.";

/// Discard history before a revision
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Compact {
    /// The oldest revision to keep
    #[arg(value_name = "REV")]
    revision: i64,

    /// Wait until the memory has been freed
    #[arg(long)]
    physical: bool,

    #[command(flatten)]
    pub(in crate::cli) options: ClientOptions,
}

impl Compact {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let options = match self.physical {
            true => CompactOptions::new().physical(),
            false => CompactOptions::new(),
        };
        let response = session.client.compact(self.revision, options).await?;
        session.print(&Compacted { response, revision: self.revision })
    }
}

/// The result of `compact`.
struct Compacted {
    response: CompactionResponse,
    revision: i64,
}

/// etcd's `CompactionResponse`.
#[derive(Serialize)]
pub(super) struct CompactedJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    header: Option<Header>,
}

impl Report for Compacted {
    type Json = CompactedJson;

    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        line(out, format!("compacted revision {}", self.revision).as_bytes(), Style::Plain);
    }

    fn json(&self, style: Style) -> CompactedJson {
        CompactedJson { header: Header::of(self.response.header.as_ref(), style) }
    }

    fn table(&self, _: Style) -> Option<Table> {
        None
    }
}
