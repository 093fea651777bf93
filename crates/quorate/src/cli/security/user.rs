//! `user`: manages users and their roles.

use clap::{Args, Subcommand};
use quorate_client::Client;
use quorate_client::message::Permission;

use super::EXIT_CODES;
use super::role;
use crate::cli::credentials::{Secret, parse_boolean, prompt};
use crate::cli::failure::Failure;
use crate::cli::input;
use crate::cli::output::Outcome;
use crate::cli::output::json::Object;
use crate::cli::session::Session;

const EXAMPLES: &str = "\
Examples:
  quorate user add ann                                  prompts for the password
  quorate user add app --interactive=false < password.txt
  quorate user add backup --no-password                 needs a certificate with this name
  quorate user grant-role ann reader
  quorate user get ann --detail

While access control is enabled, changes need the role root: add --user root or --certs DIR/root.";

#[derive(Debug, Subcommand)]
#[command(after_help = format!("{EXAMPLES}\n\n{EXIT_CODES}"))]
#[command(mut_subcommands = |command| command.after_help(EXAMPLES))]
pub(crate) enum User {
    /// Add a user
    Add(Add),
    /// Delete a user
    Delete { name: String },
    /// Show the roles of a user
    Get {
        name: String,

        /// Also show the permissions of each role
        #[arg(long)]
        detail: bool,
    },
    /// List all users
    List,
    /// Change the password of a user
    Passwd {
        name: String,

        #[command(flatten)]
        input: PasswordInput,
    },
    /// Grant a role to a user
    GrantRole { user: String, role: String },
    /// Revoke a role from a user
    RevokeRole { user: String, role: String },
}

impl User {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let client = &session.client;

        let outcome = match self {
            Self::Add(add) => add.run(client).await?,
            Self::Delete { name } => {
                let header = client.user_delete(&name).await?.header;
                Outcome::new(header, [format!("User {name} deleted")])
            }
            Self::Get { name, detail } => get(session, &name, detail).await?,
            Self::List => {
                let list = client.user_list().await?;
                Outcome::new(list.header, list.users.clone()).optional("users", list.users)
            }
            Self::Passwd { name, input } => {
                let password = input.read(&name)?;
                let header = client.user_change_password(&name, &password).await?.header;
                Outcome::new(header, ["Password updated".into()])
            }
            Self::GrantRole { user, role } => {
                let header = client.user_grant_role(&user, &role).await?.header;
                Outcome::new(header, [format!("Role {role} is granted to user {user}")])
            }
            Self::RevokeRole { user, role } => {
                let header = client.user_revoke_role(&user, &role).await?.header;
                Outcome::new(header, [format!("Role {role} is revoked from user {user}")])
            }
        };

        session.print(&outcome)
    }
}

/// Returns the result of `user get`. With `has_detail`, it has the permissions of each role.
async fn get(session: &Session, name: &str, has_detail: bool) -> Result<Outcome, Failure> {
    let user = session.client.user_get(name).await?;

    let mut lines = vec![format!("User: {name}")];
    let mut details = Vec::new();
    if has_detail {
        for role_name in &user.roles {
            let permissions = permissions_of(&session.client, role_name).await?;

            lines.push(String::new());
            lines.extend(role::lines(role_name, &permissions, session.printer.style));

            let detail = Object::new().field("perm", role::json(&permissions));
            details.push(detail.field("role", role_name));
        }
    } else {
        let line = format!("Roles: {}", user.roles.join(" "));
        lines.push(line.trim_end().to_owned());
    }

    Ok(Outcome::new(user.header, lines).optional("details", details).optional("roles", user.roles))
}

async fn permissions_of(client: &Client, role_name: &str) -> Result<Vec<Permission>, Failure> {
    // A user can have the role root even if that role was never added.
    if role_name == "root" {
        return Ok(vec![role::root_permission()]);
    }

    Ok(client.role_get(role_name).await?.perm)
}

#[derive(Args, Debug)]
pub(crate) struct Add {
    #[arg(value_name = "NAME[:PASSWORD]")]
    name: Secret,

    /// Password of the new user; other local users can see arguments
    #[arg(long, value_name = "PASSWORD", allow_hyphen_values = true)]
    new_user_password: Option<Secret>,

    /// Allow only a certificate whose common name is the user's name
    #[arg(long, conflicts_with = "new_user_password")]
    no_password: bool,

    #[command(flatten)]
    input: PasswordInput,
}

impl Add {
    async fn run(self, client: &Client) -> Result<Outcome, Failure> {
        // A colon separates a password from the name only if no flag determines the password.
        let mut name = self.name.as_str();
        let password = if self.no_password {
            None
        } else if let Some(password) = &self.new_user_password {
            Some(non_empty(password.as_str())?)
        } else if let Some((bare_name, password)) = name.split_once(':') {
            name = bare_name;
            Some(non_empty(password)?)
        } else {
            Some(self.input.read(name)?)
        };

        if name.is_empty() {
            return Err(Failure::usage("the new user has no name; specify one"));
        }

        let header = client.user_add(name, password.as_deref()).await?.header;
        Ok(Outcome::new(header, [format!("User {name} created")]))
    }
}

#[derive(Args, Debug)]
pub(crate) struct PasswordInput {
    /// If false, read the new password from the first line of standard input [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = parse_boolean)]
    interactive: Option<bool>,
}

impl PasswordInput {
    /// Reads a new password. On a terminal, it must be typed twice.
    pub(super) fn read(&self, name: &str) -> Result<String, Failure> {
        if self.interactive == Some(false) {
            let line = input::line()
                .map_err(|error| Failure::new(format!("cannot read stdin: {error}")))?;
            return non_empty(&line.unwrap_or_default());
        }

        let fix = "use --interactive=false to read it from standard input";
        let typed = prompt(&format!("New password of {name}"), fix)?;
        let password = non_empty(&typed)?;

        let repeated = prompt("Repeat the password", fix)?;
        if repeated != password {
            return Err(Failure::usage("the passwords differ; run the command again"));
        }

        Ok(password)
    }
}

/// Rejects an empty password, which usually comes from an unset variable in a script.
fn non_empty(password: &str) -> Result<String, Failure> {
    if password.is_empty() {
        return Err(Failure::usage("the new password is empty; choose another one"));
    }

    Ok(password.to_owned())
}
