//! `role`: manages roles and their permissions.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::{Args, Subcommand, ValueEnum};
use quorate_client::message::Permission;
use quorate_client::{Keys, PermissionType, prefix_end};

use super::EXIT_CODES;
use crate::cli::argument;
use crate::cli::failure::Failure;
use crate::cli::output::json::{Object, base64};
use crate::cli::output::{Outcome, Style, cell};
use crate::cli::session::Session;

const EXAMPLES: &str = "\
Examples:
  quorate role add app
  quorate role grant-permission app readwrite app/ --prefix
  quorate role grant-permission app read a m               the keys from a up to m, exclusive
  quorate role grant-permission app write --topic jobs     create and send
  quorate role grant-permission app read --topic results   peek; take needs readwrite
  quorate role revoke-permission app app/ --prefix
  quorate role get app

A lock or an election needs readwrite on the prefix NAME/.";

#[derive(Debug, Subcommand)]
#[command(after_help = format!("{EXAMPLES}\n\n{EXIT_CODES}"))]
#[command(mut_subcommands = |command| command.after_help(EXAMPLES))]
pub(crate) enum Role {
    /// Add a role without permissions
    Add { role: String },
    /// Delete a role, and revoke it from all users
    Delete { role: String },
    /// Show the permissions of a role
    Get { role: String },
    /// List all roles
    List,
    /// Grant access to a key, a range of keys or a topic
    GrantPermission {
        role: String,

        #[arg(value_enum, ignore_case = true)]
        access: Access,

        #[command(flatten)]
        selection: Selection,

        /// Confirm an empty prefix, which selects all keys or all topics
        #[arg(long, short)]
        yes: bool,
    },
    /// Revoke the permission that was granted for exactly these keys
    RevokePermission {
        role: String,

        #[command(flatten)]
        selection: Selection,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Access {
    Read,
    Write,
    Readwrite,
}

impl From<Access> for PermissionType {
    fn from(access: Access) -> Self {
        match access {
            Access::Read => Self::Read,
            Access::Write => Self::Write,
            Access::Readwrite => Self::Readwrite,
        }
    }
}

#[derive(Args, Debug)]
pub(crate) struct Selection {
    /// The key, or the start of the range
    #[arg(required_unless_present = "topic")]
    key: Option<OsString>,

    /// The end of the range, exclusive
    #[arg(conflicts_with_all = ["prefix", "from_key"])]
    end: Option<OsString>,

    /// Select all keys or topics that begin with the given one
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    prefix: Option<bool>,

    /// Select the key and all keys after it
    #[arg(long, conflicts_with = "prefix")]
    from_key: bool,

    /// Select a topic instead of a key
    #[arg(long, value_name = "NAME", conflicts_with_all = ["key", "from_key"])]
    topic: Option<String>,
}

impl Selection {
    /// Returns whether the prefix is empty, as it is if a script's variable is unset.
    fn is_everything(&self) -> bool {
        let is_open_ended = self.prefix == Some(true) || self.from_key;
        let has_key = self.key.as_ref().is_some_and(|key| !key.is_empty());
        let has_topic = self.topic.as_ref().is_some_and(|topic| !topic.is_empty());
        is_open_ended && !has_key && !has_topic
    }

    fn keys(self) -> Keys {
        let key = self.key.unwrap_or_default().into_vec();
        let is_prefix = self.prefix == Some(true);

        match (self.topic, self.end) {
            (Some(topic), _) if is_prefix => Keys::topic_prefix(&topic),
            (Some(topic), _) => Keys::topic(&topic),
            (None, Some(end)) => Keys::range(key, end.into_vec()),
            (None, None) if is_prefix => Keys::prefix(key),
            (None, None) if self.from_key => Keys::from_key(key),
            (None, None) => Keys::key(key),
        }
    }
}

impl Role {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let client = &session.client;

        let outcome = match self {
            Self::Add { role } => {
                let header = client.role_add(&role).await?.header;
                Outcome::new(header, [format!("Role {role} created")])
            }
            Self::Delete { role } => {
                let header = client.role_delete(&role).await?.header;
                Outcome::new(header, [format!("Role {role} deleted")])
            }
            Self::Get { role } => {
                let found = client.role_get(&role).await?;
                let lines = lines(&role, &found.perm, session.printer.style);
                Outcome::new(found.header, lines).optional("perm", json(&found.perm))
            }
            Self::List => {
                let list = client.role_list().await?;
                Outcome::new(list.header, list.roles.clone()).optional("roles", list.roles)
            }
            Self::GrantPermission { role, access, selection, yes } => {
                if selection.is_everything() && !yes && !session.is_etcdctl {
                    return Err(Failure::usage(
                        "the prefix is empty, which selects everything, so nothing was granted; \
                         check your variables, or add --yes",
                    ));
                }

                if selection.key.as_deref().is_some_and(argument::is_pattern) {
                    session.warn(argument::PREFIX_ADVICE);
                }

                let keys = selection.keys();
                let header = client.role_grant_permission(&role, access.into(), keys).await?.header;
                Outcome::new(header, [format!("Role {role} updated")])
            }
            Self::RevokePermission { role, selection } => {
                revoke_permission(session, &role, selection.keys()).await?
            }
        };

        session.print(&outcome)
    }
}

async fn revoke_permission(session: &Session, role: &str, keys: Keys) -> Result<Outcome, Failure> {
    let (key, end) = keys.bounds();
    let noun = if end.is_empty() { "key" } else { "range" };
    let range = format_range(key, end, session.printer.style);
    let text = format!("Permission of {noun} {range} is revoked from role {role}");

    let header = session.client.role_revoke_permission(role, keys).await?.header;
    Ok(Outcome::new(header, [text]))
}

/// Returns the implicit permission of the role root, which covers all keys.
pub(super) fn root_permission() -> Permission {
    let perm_type = PermissionType::Readwrite.into();
    Permission { perm_type, key: "".into(), range_end: "\0".into() }
}

/// Formats a role in etcdctl's layout, which lists a `readwrite` permission under both headings.
pub(super) fn lines(name: &str, permissions: &[Permission], style: Style) -> Vec<String> {
    let mut read_lines = vec!["KV Read:".to_owned()];
    let mut write_lines = vec!["KV Write:".to_owned()];
    for permission in permissions {
        let line = permission_line(permission, style);
        match permission.perm_type() {
            PermissionType::Read => read_lines.push(line),
            PermissionType::Write => write_lines.push(line),
            PermissionType::Readwrite => {
                read_lines.push(line.clone());
                write_lines.push(line);
            }
        }
    }

    [vec![format!("Role {name}")], read_lines, write_lines].concat()
}

/// Formats the keys of a permission as an indented line.
fn permission_line(permission: &Permission, style: Style) -> String {
    let Permission { key, range_end, .. } = permission;
    let range = format_range(key, range_end, style);

    let is_prefix = !key.is_empty() && prefix_end(key) == range_end;
    if is_prefix {
        format!("\t{range} (prefix {})", cell(key, style))
    } else {
        format!("\t{range}")
    }
}

/// Returns a list of etcd's `Permission`.
pub(super) fn json(permissions: &[Permission]) -> Vec<Object> {
    let object = |permission: &Permission| {
        Object::new()
            .optional("key", base64(&permission.key))
            .optional("permType", permission.perm_type)
            .optional("range_end", base64(&permission.range_end))
    };
    permissions.iter().map(object).collect()
}

/// Formats a key, or a range of keys, as etcdctl does.
fn format_range(key: &[u8], end: &[u8], style: Style) -> String {
    let key = cell(key, style);
    match end {
        b"" => key,
        b"\0" => format!("[{key}, <open ended>"),
        end => format!("[{key}, {})", cell(end, style)),
    }
}
