//! The changes to users, roles and access control, which are logged even without an audit log.
//!
//! The member that receives a change logs it. A replay of the entry therefore logs nothing.

use quorate_auth::{Command, TOPIC_PREFIX};

use super::Text;
use crate::common::{Error, NO_END, prefix_range};
use crate::events::{EventKind, Observation, ROOT_CREATED};
use crate::member::Call;

/// Proposes a change, and writes it to the member's log. Its line in the audit log is never
/// displaced. The caller must have passed the rule of its call.
pub(crate) async fn propose_change(call: &Call, command: Command) -> Result<(), Error> {
    call.caller.audit(|audit| audit.record.lock().is_change = true);
    let description = describe(&command, Tense::Present);
    let mut change = Change { call, description, result: None };

    let event = event_text(call, &command);
    let result = call.propose(None, command).await;
    if let Some(text) = event.filter(|_| result.is_ok()) {
        call.member.record(Observation::new(EventKind::User, None, text));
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

/// Returns the event of a command that succeeds. Logins are too frequent to be events.
fn event_text(call: &Call, command: &Command) -> Option<String> {
    if matches!(command, Command::Authenticate { .. } | Command::Logout { .. }) {
        return None;
    }
    if matches!(command, Command::Bootstrap { .. }) {
        return Some(ROOT_CREATED.to_owned());
    }

    let author = match call.caller.user() {
        Some(user) => format!("User {}", Text::of(&*user)),
        None => "A client".to_owned(),
    };

    // The client of a Unix socket has no host.
    let host = call.caller.host();
    let origin = if host.is_empty() { host } else { format!(" at {host}") };
    Some(format!("{author}{origin} {}.", describe(command, Tense::Past)))
}

/// The tense of a description. The log has proposals, which may fail, and the events have results.
#[derive(Clone, Copy)]
enum Tense {
    Present,
    Past,
}

/// Describes a command without its secrets.
fn describe(command: &Command, tense: Tense) -> String {
    let name = |name: &str| Text::of(name);
    let verb = |present: &'static str, past: &'static str| match tense {
        Tense::Present => present,
        Tense::Past => past,
    };

    let add = verb("add", "added");
    let delete = verb("delete", "deleted");
    let enable = verb("enable", "enabled");
    let grant = verb("grant", "granted");
    let revoke = verb("revoke", "revoked");
    let log = verb("log", "logged");

    match command {
        Command::Enable => format!("{enable} users"),
        Command::Disable => format!("{} users", verb("disable", "disabled")),
        Command::Bootstrap { .. } => format!("{add} user root and {enable} users"),
        Command::ResetRoot { .. } => "reset the password of user root".to_owned(),
        Command::Authenticate { user, .. } => format!("{log} in as user {}", name(user)),
        Command::Logout { .. } => format!("{log} out"),

        Command::UserAdd { user, .. } => format!("{add} user {}", name(user)),
        Command::UserDelete { user } => format!("{delete} user {}", name(user)),
        Command::UserChangePassword { user, .. } => {
            format!("{} the password of user {}", verb("change", "changed"), name(user))
        }
        Command::UserGrantRole { user, role } => {
            format!("{grant} role {} to user {}", name(role), name(user))
        }
        Command::UserRevokeRole { user, role } => {
            format!("{revoke} role {} from user {}", name(role), name(user))
        }

        Command::RoleAdd { role } => format!("{add} role {}", name(role)),
        Command::RoleDelete { role } => format!("{delete} role {}", name(role)),
        Command::RoleGrantPermission { role, permission } => {
            let permission = permission.clone().unwrap_or_default();
            let access = permission.perm_type().as_str_name().to_lowercase();
            let keys = describe_keys(&permission.key, &permission.range_end);
            format!("{grant} role {} {access} access to {keys}", name(role))
        }
        Command::RoleRevokePermission { role, key, range_end } => {
            format!("{revoke} access to {} from role {}", describe_keys(key, range_end), name(role))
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
