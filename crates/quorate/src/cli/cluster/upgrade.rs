//! `upgrade finalize`: raises the cluster version.

use clap::Subcommand;
use quorate_client::message::FinalizeResponse;

use crate::cli::failure::Failure;
use crate::cli::output::Outcome;
use crate::cli::session::Session;

const EXAMPLES: &str = "\
Examples:
  quorate status --cluster    show each member's version, and the state of the upgrade
  quorate upgrade finalize

First restart the members with the new release, one at a time. They behave like the old release
until the upgrade is finalized, so you can roll back in the same way. Afterwards, you cannot.
Without this command, the leader finalizes once every member has run for its --upgrade-delay.";

#[derive(Debug, Subcommand)]
pub(crate) enum Upgrade {
    /// Raise the cluster version to the members' release; a rollback is then impossible
    #[command(after_help = EXAMPLES)]
    Finalize,
}

impl Upgrade {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let Self::Finalize = self;
        let FinalizeResponse { cluster_version, previous_version } =
            session.client.finalize_upgrade().await?;

        let line = if cluster_version == previous_version {
            format!("No upgrade is pending; the cluster version is {cluster_version}")
        } else {
            format!("Raised the cluster version from {previous_version} to {cluster_version}")
        };

        let outcome = Outcome::new(None, [line])
            .field("clusterVersion", cluster_version)
            .field("previousVersion", previous_version);
        session.print(&outcome)
    }
}
