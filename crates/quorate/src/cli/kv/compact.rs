//! `compact`: discards the history before a revision.

use clap::Args;
use quorate_client::CompactOptions;

use crate::cli::Session;
use crate::cli::failure::Failure;
use crate::cli::output::Outcome;

const EXAMPLES: &str = "\
Examples:
  quorate compact 100               revisions before 100 can no longer be read
  quorate compact 100 --physical    also wait until their memory has been freed

The latest version of each key is always kept. `get KEY -w json` shows the current revision.
By default, the cluster compacts history that is older than one hour, or that fills the quota.";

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
}

impl Compact {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let mut options = CompactOptions::new();
        if self.physical {
            options = options.physical();
        }

        let header = session.client.compact(self.revision, options).await?.header;
        session.print(&Outcome::new(header, [format!("compacted revision {}", self.revision)]))
    }
}
