//! `user`: manages users and their roles.

use std::io;

use clap::{Args, Subcommand};
use quorate_client::Client;

use super::EXIT_CODES;
use super::credentials::{Secret, parse_boolean, prompt};
use super::role;
use crate::cli::Session;
use crate::cli::failure::Failure;
use crate::cli::output::Outcome;
use crate::cli::output::json::Object;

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
#[command(mut_subcommands = |it| it.after_help(EXAMPLES))]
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
        session.print(&match self {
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
                let header = client.user_change_password(&name, &input.read(&name)?).await?.header;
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
        })
    }
}

async fn get(session: &Session, name: &str, has_detail: bool) -> Result<Outcome, Failure> {
    let user = session.client.user_get(name).await?;
    let (mut lines, mut details) = (vec![format!("User: {name}")], Vec::new());
    if has_detail {
        for name in &user.roles {
            // A user can have the role root even if that role was never added.
            let permissions = match name.as_str() {
                "root" => vec![role::root_permission()],
                name => session.client.role_get(name).await?.perm,
            };
            lines.push(String::new());
            lines.extend(role::lines(name, &permissions, session.printer.style));
            details.push(Object::new().field("perm", role::json(&permissions)).field("role", name));
        }
    } else {
        lines.push(format!("Roles: {}", user.roles.join(" ")).trim_end().to_owned());
    }
    Ok(Outcome::new(user.header, lines).optional("details", details).optional("roles", user.roles))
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
        let whole = self.name.0.as_str();
        let (name, password) = match (self.new_user_password, whole.split_once(':')) {
            _ if self.no_password => (whole, None),
            (Some(password), _) => (whole, Some(non_empty(&password.0)?)),
            (None, Some((name, password))) => (name, Some(non_empty(password)?)),
            (None, None) => (whole, Some(self.input.read(whole)?)),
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
            let line = io::stdin().lines().next().transpose();
            let line = line.map_err(|error| Failure::new(format!("cannot read stdin: {error}")))?;
            return non_empty(&line.unwrap_or_default());
        }
        let fix = "use --interactive=false to read it from standard input";
        let password = non_empty(&prompt(&format!("New password of {name}"), fix)?)?;
        if prompt("Repeat the password", fix)? != password {
            return Err(Failure::usage("the passwords differ; run the command again"));
        }
        Ok(password)
    }
}

/// Rejects an empty password, which usually comes from an unset variable in a script.
fn non_empty(password: &str) -> Result<String, Failure> {
    match password {
        "" => Err(Failure::usage("the new password is empty; choose another one")),
        password => Ok(password.to_owned()),
    }
}
