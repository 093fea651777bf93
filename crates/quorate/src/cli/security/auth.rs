//! `auth`: enables and disables access control.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use quorate_client::message::AuthEnableResponse;
use quorate_client::{Client, Error, ErrorKind};

use super::EXIT_CODES;
use super::user::PasswordInput;
use crate::cli::failure::Failure;
use crate::cli::options::ClientOptions;
use crate::cli::output::Outcome;

const EXAMPLES: &str = "\
Examples:
  quorate user add root && quorate auth enable
  quorate auth status --json
  quorate auth disable --user root
  quorate auth reset-root --data-dir /var/lib/quorate/data";

#[derive(Debug, Subcommand)]
#[command(after_help = format!("{EXAMPLES}\n\n{EXIT_CODES}"))]
#[command(mut_subcommands = |command| command.after_help(EXAMPLES))]
pub(crate) enum Auth {
    /// Require a user for all requests; the user root must exist, and receives the role root
    Enable,
    /// Allow all requests without a user; users and roles are kept
    Disable,
    /// Show whether access control is enabled
    Status,
    /// Set a lost root password through the data directory of a stopped member
    ResetRoot {
        /// Data directory of one stopped member; the others may keep running
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,

        #[command(flatten)]
        input: PasswordInput,
    },
}

impl Auth {
    pub(in crate::cli) async fn run(self, options: ClientOptions) -> Result<(), Failure> {
        let printer = options.printer();

        // `reset-root` works offline, so each of the other commands creates its own client.
        let outcome = match self {
            Self::Enable => {
                let client = options.connect()?.client;
                let header = enable(&client).await?.header;
                Outcome::new(header, ["Authentication Enabled".into()])
            }
            Self::Disable => {
                let client = options.connect()?.client;
                let header = client.auth_disable().await?.header;
                Outcome::new(header, ["Authentication Disabled".into()])
            }
            Self::Status => {
                let client = options.connect()?.client;
                status(&client).await?
            }
            Self::ResetRoot { data_dir, input } => reset_root(&data_dir, &input)?,
        };

        printer.print(&outcome)
    }
}

/// Enables access control. If the user root lacks the role root, it grants that role first.
async fn enable(client: &Client) -> Result<AuthEnableResponse, Error> {
    match client.auth_enable().await {
        Err(error) if error.kind() == Some(ErrorKind::RootRoleNotGranted) => {}
        result => return result,
    }

    let roles = client.role_list().await?.roles;
    if !roles.iter().any(|role| role == "root") {
        client.role_add("root").await?;
    }
    client.user_grant_role("root", "root").await?;

    client.auth_enable().await
}

/// Returns the result of `auth status`.
async fn status(client: &Client) -> Result<Outcome, Failure> {
    let status = client.auth_status().await?;

    let lines = [
        format!("Authentication Status: {}", status.enabled),
        format!("AuthRevision: {}", status.auth_revision),
    ];
    Ok(Outcome::new(status.header, lines)
        .optional("authRevision", status.auth_revision)
        .optional("enabled", status.enabled))
}

/// Reads a new password for root, and prepares its reset in the directory of a stopped member.
fn reset_root(data_dir: &Path, input: &PasswordInput) -> Result<Outcome, Failure> {
    let password = input.read("root")?;
    quorate_server::reset_root(data_dir, &password).map_err(Failure::new)?;

    let text = "Reset prepared; start the member to set root's password in the whole cluster";
    Ok(Outcome::new(None, [text.into()]))
}
