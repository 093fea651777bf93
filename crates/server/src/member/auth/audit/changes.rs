//! The changes to users, roles and access control, which are logged even without an audit log.
//!
//! The member that receives a change logs it. A replay of the entry therefore logs nothing.

use quorate_auth::{Command, TOPIC_PREFIX};

use super::Text;
use crate::common::{Error, NO_END, prefix_range};
use crate::member::Call;
use crate::metrics::events::{EventKind, Observation};

/// Proposes a change, and writes it to the member's log. Its line in the audit log is never
/// displaced. The caller must have passed the rule of its call.
pub(crate) async fn propose_change(call: &Call, command: Command) -> Result<(), Error> {
    call.caller.audit(|audit| audit.record.lock().is_change = true);
    let mut change = Change { call, description: describe(&command), result: None };

    let is_login = matches!(command, Command::Authenticate { .. } | Command::Logout { .. });
    let result = call.propose(None, command).await;
    if result.is_ok() && !is_login {
        change.record();
    }

    change.result = Some(match &result {
        Ok(()) => "OK".to_owned(),
        Err(error) => error.to_string(),
    });
    result
}

/// A proposed change. It is logged on drop, because it may be applied after its caller has left.
struct Change<'a> {
    call: &'a Call,
    description: String,
    result: Option<String>,
}

impl Change<'_> {
    /// Adds the applied change to the member's events.
    fn record(&self) {
        let caller = &self.call.caller;
        let author = match caller.user() {
            Some(user) => format!("User {}", Text::of(&*user)),
            None => "A client".to_owned(),
        };

        let host = caller.host();
        let subject = format!("{author} at {host} has changed the users: {}.", self.description);
        self.call.member.record(Observation::new(EventKind::User, None, subject));
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        let caller = &self.call.caller;
        let user = caller.user().map(|user| Text::of(&*user).to_string());
        let client = caller.host();

        tracing::info!(
            change = self.description.as_str(),
            user = user.as_deref(),
            client = client.as_str(),
            result = self.result.as_deref().unwrap_or("Canceled"),
            "proposed a change to access control"
        );
    }
}

/// Describes a command without its secrets.
fn describe(command: &Command) -> String {
    let name = |name: &str| Text::of(name);

    match command {
        Command::Enable => "enable users".to_owned(),
        Command::Disable => "disable users".to_owned(),
        Command::Bootstrap { .. } => "add user root and enable users, unless done".to_owned(),
        Command::ResetRoot { .. } => "reset the password of user root".to_owned(),
        Command::Authenticate { user, .. } => format!("log in as user {}", name(user)),
        Command::Logout { .. } => "log out".to_owned(),

        Command::UserAdd { user, .. } => format!("add user {}", name(user)),
        Command::UserDelete { user } => format!("delete user {}", name(user)),
        Command::UserChangePassword { user, .. } => {
            format!("change the password of user {}", name(user))
        }
        Command::UserGrantRole { user, role } => {
            format!("grant role {} to user {}", name(role), name(user))
        }
        Command::UserRevokeRole { user, role } => {
            format!("revoke role {} from user {}", name(role), name(user))
        }

        Command::RoleAdd { role } => format!("add role {}", name(role)),
        Command::RoleDelete { role } => format!("delete role {}", name(role)),
        Command::RoleGrantPermission { role, permission } => {
            let permission = permission.clone().unwrap_or_default();
            let access = permission.perm_type().as_str_name();
            let keys = describe_keys(&permission.key, &permission.range_end);
            format!("grant {access} on {keys} to role {}", name(role))
        }
        Command::RoleRevokePermission { role, key, range_end } => {
            format!("revoke {} from role {}", describe_keys(key, range_end), name(role))
        }
    }
}

/// Describes the keys or the topics of a permission.
fn describe_keys(key: &[u8], end: &[u8]) -> String {
    if end == NO_END {
        return format!("all keys from '{}'", Text::of(key));
    }

    let (noun, name) = match key.strip_prefix(TOPIC_PREFIX.as_bytes()) {
        Some(topic) => ("topic", Text::of(topic)),
        None => ("key", Text::of(key)),
    };
    if end.is_empty() {
        format!("the {noun} '{name}'")
    } else if prefix_range(key).end == end {
        format!("all {noun}s with the prefix '{name}'")
    } else {
        format!("all keys from '{}' to before '{}'", Text::of(key), Text::of(end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permission_is_described_by_what_it_covers() {
        for (key, end, text) in [
            ("a", "", "the key 'a'"),
            ("a/", "a0", "all keys with the prefix 'a/'"),
            ("a", "c", "all keys from 'a' to before 'c'"),
            ("/quorate/topics/jobs", "", "the topic 'jobs'"),
            ("/quorate/topics/a", "/quorate/topics/b", "all topics with the prefix 'a'"),
            ("/quorate/topics/a", "\0", "all keys from '/quorate/topics/a'"),
        ] {
            assert_eq!(describe_keys(key.as_bytes(), end.as_bytes()), text);
        }
    }
}
