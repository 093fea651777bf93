//! `compact`: discards the history before a revision.

use clap::Args;
use quorate_client::{Client, CompactOptions, ErrorKind, RangeOptions};

use crate::cli::failure::Failure;
use crate::cli::output::Outcome;
use crate::cli::session::Session;

const EXAMPLES: &str = "\
Examples:
  quorate compact 100               revisions before 100 can no longer be read
  quorate compact 100 --physical    also wait until their memory has been freed
  quorate compact --all             keep only the current revision

The latest version of each key is always kept. `get KEY -w json` shows the current revision.
By default, the cluster compacts history that is older than one hour, or that fills the quota.";

/// Discard history before a revision
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Compact {
    /// The oldest revision to keep
    #[arg(value_name = "REV", required_unless_present = "all")]
    revision: Option<i64>,

    /// Use the current revision; watchers that are behind must then read their keys again
    #[arg(long, conflicts_with = "revision")]
    all: bool,

    /// Wait until the memory has been freed
    #[arg(long)]
    physical: bool,
}

impl Compact {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let mut options = CompactOptions::new();
        if self.physical {
            options = options.physical();
        }

        let revision = match self.revision {
            Some(revision) => revision,
            None => current_revision(&session.client).await?,
        };

        let header = match session.client.compact(revision, options).await {
            Ok(response) => response.header,
            // No history is left, which is all that this flag asks for.
            Err(error) if self.all && error.kind() == Some(ErrorKind::Compacted) => None,
            Err(error) => return Err(error.into()),
        };
        session.print(&Outcome::new(header, [format!("compacted revision {revision}")]))
    }
}

async fn current_revision(client: &Client) -> Result<i64, Failure> {
    // Any read has the revision in its header. This one loads no value.
    let response = client.get("\0", RangeOptions::new().count_only()).await?;
    Ok(response.header.unwrap_or_default().revision)
}
