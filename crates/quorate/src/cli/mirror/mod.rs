//! `quorate mirror`: keeps one cluster equal to another through etcd's API
//! (docs/deploying/mirror.md).
//!
//! **Invariant:** the mirror only reads the source. It accounts for every revision of the target,
//! and stops at the first revision that it did not intend.

mod compare;
mod leases;
mod owner;
mod renewals;
mod report;
mod run;
mod side;
mod write;
mod writer;

use std::time::Duration;

use clap::Args;
use quorate_client::Client;
use quorate_config::duration;

use super::security::credentials::{Credentials, TargetCredentials};
use super::{ClientOptions, Failure, Session};
use side::Side;

/// The exit code if the target has data or writes that did not come from the source.
const EXIT_DIFFERENT: u8 = 3;

/// The key that each write of a plain copy also sets in the target. Its value names the source.
/// If it has the target's latest revision, no other client has written after the mirror.
const OWNER_KEY: &str = "__quorate_mirror";

/// The arguments of `quorate mirror`.
#[derive(Args, Debug)]
#[command(after_help = "\
Each side may be etcd or quorate. If the target was restored from a snapshot of the source with \
--bump-revision 0, all revisions stay identical; this is the recommended way. An empty target \
receives a plain copy, whose revisions differ. Users, roles and topics are not mirrored.

--certs, --user and the related flags apply only to the source. The target has the same flags \
with the prefix --dest-.

To switch, wait for 'in sync', stop all writers, and wait for 'safe to switch'. Then stop the \
mirror and start the clients on the target.

Examples:
  quorate mirror --from old1:2379,old2:2379 --to new1:2379,new2:2379
  quorate mirror --from old1:2379 --to new1:2379 --exit-when-safe --json
  quorate mirror --from old1:2379 --to new1:2379 --prefix /service/
  quorate mirror --from old1:2379 --cacert old.crt --user root --to new1:2379 --dest-certs pki/root

Exit codes:
  0  it is safe to switch (with --exit-when-safe)
  1  a request failed
  2  the arguments are invalid
  3  the target differs from the source, or another client wrote to it")]
pub(crate) struct Mirror {
    /// Members of the source, which is only read
    #[arg(long, value_name = "HOST:PORT,…", conflicts_with = "endpoints")]
    from: String,

    /// Members of the target, which must have no other writers
    #[arg(long, value_name = "HOST:PORT,…")]
    to: String,

    /// Mirror only the keys with this prefix, as a plain copy
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,

    /// If the target cannot continue from its data, replace that data by a plain copy
    #[arg(long)]
    overwrite: bool,

    /// Exit once it is safe to switch; stop the source's writers first
    #[arg(long)]
    exit_when_safe: bool,

    /// Time without writes after which the source is quiet
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = duration::parse)]
    quiet_period: Duration,

    #[command(flatten)]
    options: ClientOptions,

    #[command(flatten)]
    target: Box<TargetCredentials>,
}

impl Mirror {
    /// Returns the options of the source.
    pub(super) fn options(&self) -> ClientOptions {
        self.options.clone().with_endpoints(&self.from)
    }

    pub(super) async fn run(&self, session: &Session) -> Result<(), Failure> {
        let credentials = Credentials::from(*self.target.clone());
        let target_options = credentials.apply("dest-", session.timeouts.clone())?;
        let target_client = Client::connect(self.to.split(','), target_options)?;

        let source = Side::new("source", session.client.clone());
        let target = Side::new("target", target_client);
        run::run(self, session, &source, &target).await.map_err(Failure::from)
    }
}

/// The relation between the revisions of both sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
enum Revisions {
    /// The target continues the history of the source.
    Identical,
    /// The target is a plain copy with its own history.
    Different,
}

/// The reason why a step ended early.
#[derive(Debug)]
enum Stop {
    /// A compaction has discarded a revision that the step needs.
    Compacted,
    /// A side lacks a revision that it had, so it has lost data.
    FutureRevision(Failure),
    Failed(Failure),
}

impl Stop {
    /// Returns the error for a target that cannot be made equal to the source without a loss.
    fn different(problem: &str) -> Self {
        let text = format!(
            "{problem}. If the clients have switched to the target, do not start this mirror \
             again. Otherwise, restore the target from a new snapshot with --bump-revision 0, or \
             use --overwrite to replace its data by a plain copy"
        );
        Self::Failed(Failure::new(text).with_code(EXIT_DIFFERENT))
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<Stop> for Failure {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Compacted => {
                Stop::different("a compaction has discarded revisions that the target needs").into()
            }
            Stop::FutureRevision(failure) | Stop::Failed(failure) => failure,
        }
    }
}
