//! Errors of client commands.

use std::ffi::OsStr;
use std::process::ExitCode;
use std::{fmt, io};

use quorate_client::{Code, Error, ErrorKind, Loss};

use crate::output::note;

/// The exit code of a shell for a command that exists, but cannot start.
const NOT_EXECUTABLE: u8 = 126;

/// The exit code of a shell for a command that does not exist.
const NOT_FOUND: u8 = 127;

const TLS_HINT: &str = "check --certs, or --cacert, --cert and --key";

/// A full disk and an exceeded quota have the same error and alarm, but need different fixes.
const NO_SPACE_HINT: &str = "if a quota is exceeded, delete keys and run 'quorate \
    compact --all', or add memory or disk space; if other files have filled a member's disk, \
    remove them; 'quorate doctor' shows what is short, and 'quorate du' shows the keys and topics \
    that use the quota";

pub(super) const LOST_VALUES_HINT: &str = "see docs/recovering/repair.md#damaged-files";

const PERMISSION_HINT: &str = "check the user's roles with 'quorate user get NAME --detail'";
const TOKEN_HINT: &str = "use --user, or a new token";

const REQUEST_SIZE_HINT: &str =
    "split it into smaller requests; --max-request-bytes is the limit, and 1.5 MiB by default";

const WATCH_RANGE_HINT: &str = "a second key is the end of a range, and must sort after the \
    first; to run a command for each change, quote it: --exec 'COMMAND'";

/// etcd has one text for these causes.
const AUTH_MANAGEMENT_HINT: &str = "a permission needs a key, and the end of a range must sort \
    after its start; root and its role stay until 'quorate auth disable'";

/// The errors for which the command line suggests a fix.
const HINTS: &[(ErrorKind, &str)] = &[
    (ErrorKind::Compacted, "use a later revision"),
    (ErrorKind::FutureRevision, "use an earlier revision"),
    (ErrorKind::EmptyKey, "specify a non-empty key, or use --prefix for all keys"),
    (
        ErrorKind::KeyNotFound,
        "nothing was stored, because --keep-ttl only updates existing keys; create one with --ttl",
    ),
    (ErrorKind::TooManyOps, "send fewer pairs per request"),
    (ErrorKind::RequestTooLarge, REQUEST_SIZE_HINT),
    (ErrorKind::TooLargeToReceive, REQUEST_SIZE_HINT),
    (ErrorKind::NoSpace, NO_SPACE_HINT),
    (ErrorKind::DuplicateKey, "a transaction may write each key only once"),
    (ErrorKind::EmptyWatchRange, WATCH_RANGE_HINT),
    (
        ErrorKind::TopicNotFound,
        "check the name with 'quorate topic list', or run 'quorate topic create NAME'",
    ),
    (ErrorKind::TopicExists, "use it, or change its limits with 'quorate topic update'"),
    (ErrorKind::TopicFull, "see 'quorate topic list --details', 'topic purge' and 'topic update'"),
    (ErrorKind::TopicsFull, "see 'quorate topic list' and 'quorate topic purge'"),
    (ErrorKind::NoAgreedTime, "'quorate doctor' shows the clocks that differ"),
    (ErrorKind::TooManyIds, "split the ids among several commands"),
    (ErrorKind::SizeLimitNeedsRoot, "use --user root, or free space with 'quorate topic purge'"),
    (
        ErrorKind::LeaseNotFound,
        "it may have expired; see 'quorate lease list' and 'quorate lease grant'",
    ),
    (ErrorKind::LeaseTtlTooLarge, "use at most 9000000000 seconds, which is 285 years"),
    (ErrorKind::NotALearner, "this member already votes; see 'quorate member list'"),
    (ErrorKind::LearnerNotReady, "retry once 'quorate status --cluster' shows it has caught up"),
    (ErrorKind::TooManyLearners, "promote or remove a learner first; see 'quorate member list'"),
    (ErrorKind::PeerUrlExists, "'quorate member list' shows the member that has this URL"),
    (ErrorKind::TooManyRequests, "the cluster is overloaded; retry later"),
    (
        ErrorKind::InvalidMemberUrls,
        "use https://HOST:PORT if the members use TLS, and http://HOST:PORT otherwise",
    ),
    (
        ErrorKind::NoLeader,
        "is a majority of the members running? Check with 'quorate status --cluster'",
    ),
    (ErrorKind::UserEmpty, "access control is enabled, so use --user or a client certificate"),
    (ErrorKind::AuthFailed, "check --user and the password"),
    (ErrorKind::InvalidToken, TOKEN_HINT),
    (ErrorKind::OldAuthRevision, TOKEN_HINT),
    (ErrorKind::RootUserNotFound, "run 'quorate user add root' first"),
    (ErrorKind::RootRoleNotGranted, "run 'quorate user grant-role root root' first"),
    (ErrorKind::UserExists, "to change the password, run 'quorate user passwd NAME'"),
    (ErrorKind::RoleExists, "see its permissions with 'quorate role get ROLE'"),
    (ErrorKind::RoleNotGranted, "see the user's roles with 'quorate user get NAME'"),
    (ErrorKind::InvalidAuthManagement, AUTH_MANAGEMENT_HINT),
    (ErrorKind::UserNotFound, "see 'quorate user list'"),
    (ErrorKind::RoleNotFound, "see 'quorate role list'"),
    (ErrorKind::PermissionNotGranted, "specify the keys exactly as 'quorate role get' shows them"),
    (ErrorKind::PermissionDenied, PERMISSION_HINT),
];

/// A one-line error message with the cause and a suggested fix, and an exit code.
#[derive(Debug)]
pub(super) struct Failure {
    text: String,
    /// The items of a list that follows the message, each on its own line.
    items: Vec<String>,
    code: u8,
    /// The failure without its general hint, if the state of the cluster may explain it.
    symptom: Option<(Symptom, String)>,
}

/// A kind of failure whose cause the members know, but etcd's texts cannot express.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Symptom {
    /// A request has received no result.
    Unavailable,
    /// A write was rejected because of an alarm or a full disk.
    NoSpace,
    /// A change of the members was rejected, because too few would form its quorum.
    Unhealthy,
}

impl Symptom {
    fn of(error: &Error) -> Option<Self> {
        let has_no_result = matches!(error, Error::NoAnswer { .. } | Error::OutcomeUnknown { .. });

        if error.kind() == Some(ErrorKind::Unhealthy) {
            Some(Self::Unhealthy)
        } else if error.kind() == Some(ErrorKind::NoSpace) {
            Some(Self::NoSpace)
        } else {
            (has_no_result || error.kind() == Some(ErrorKind::NoLeader))
                .then_some(Self::Unavailable)
        }
    }
}

impl Failure {
    /// Reports a failed command, with the exit code 1.
    pub(super) fn new(text: impl ToString) -> Self {
        Self { text: text.to_string(), items: Vec::new(), code: 1, symptom: None }
    }

    /// Works like [`Self::new`], but keeps the lines after the first one as a list.
    pub(super) fn with_list(text: impl ToString) -> Self {
        let text = text.to_string();
        let mut lines = text.lines();
        let first = lines.next().unwrap_or_default();
        Self { items: lines.map(str::to_owned).collect(), ..Self::new(first) }
    }

    /// Reports invalid arguments, with the exit code that `clap` uses.
    pub(super) fn usage(text: impl ToString) -> Self {
        Self::new(text).with_code(2)
    }

    /// Ends the command with this exit code and without a message.
    pub(super) fn silent(code: u8) -> Self {
        Self::new("").with_code(code)
    }

    pub(super) fn with_code(self, code: u8) -> Self {
        Self { code, ..self }
    }

    /// Appends a fix that only the command knows.
    pub(super) fn with_advice(self, advice: &str) -> Self {
        Self { text: format!("{}; {advice}", self.text), ..self }
    }

    pub(super) fn symptom(&self) -> Option<Symptom> {
        self.symptom.as_ref().map(|(symptom, _)| *symptom)
    }

    /// Replaces the general hint for a symptom by its cause.
    pub(super) fn with_cause(self, cause: &str) -> Self {
        let Some((_, text)) = &self.symptom else { return self };
        Self::new(format!("{text}. {cause}")).with_code(self.code)
    }

    /// Prints the message, if there is one, and returns the exit code.
    pub(super) fn report(&self) -> ExitCode {
        if !self.text.is_empty() {
            note(&format!("Error: {self}"));
        }
        for item in &self.items {
            note(&format!("  {item}"));
        }
        ExitCode::from(self.code)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Scripts expect one line, but a server's message may contain newlines.
        f.write_str(&self.text.replace('\n', " "))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        if let Error::Rejected { endpoint, code: Code::Unimplemented, message, .. } = &error
            && message.is_empty()
        {
            // A gRPC server sends this response if it does not know the service at all.
            return Self::new(format!(
                "{endpoint} does not serve clients; if it is a member's peer port, connect to its \
                 client port (2379 by default)"
            ));
        }

        let symptom = Symptom::of(&error);
        if symptom == Some(Symptom::Unhealthy) {
            // etcd's code for this rejection makes a client consider the outcome unknown.
            let text = format!("{}: the members are unchanged", ErrorKind::Unhealthy.text());
            let failure = Self::new(format!("{text}; start or remove the failed members first"));
            return Self { symptom: Some((Symptom::Unhealthy, text)), ..failure };
        }

        let text = match hint(&error) {
            Some(hint) => format!("{error}; {hint}"),
            None => error.to_string(),
        };

        // A diagnosis never replaces the warning about an unknown outcome.
        let kept = if error.is_outcome_unknown() { text.clone() } else { error.to_string() };
        Self { symptom: symptom.map(|symptom| (symptom, kept)), ..Self::new(text) }
    }
}

/// Formats the error of one endpoint, without the prefix "cannot connect to any endpoint".
pub(super) fn cause(error: &Error) -> String {
    if let Error::NotConnected { attempts } = error
        && let [attempt] = attempts.as_slice()
    {
        return if attempt.is_tls_failure {
            format!("{attempt}; {TLS_HINT}")
        } else {
            attempt.to_string()
        };
    }

    if matches!(error, Error::Rejected { .. }) {
        // The conversion adds the suggested fix.
        return Failure::from(error.clone()).to_string();
    }
    error.to_string()
}

/// Returns the failure for a command that cannot start, with the exit code of a shell.
pub(super) fn cannot_run(program: &OsStr, error: &io::Error) -> Failure {
    let code = if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE };
    let failure = Failure::new(format!("cannot run '{}': {error}", program.display()));

    // A quoted command line arrives as the name of one program.
    if code == NOT_FOUND && program.as_encoded_bytes().contains(&b' ') {
        let advice = "write the program and its arguments without quotes, or use sh -c 'COMMAND'";
        return failure.with_advice(advice).with_code(code);
    }
    failure.with_code(code)
}

/// Returns a suggested fix for an error whose message does not include one.
fn hint(error: &Error) -> Option<&'static str> {
    match error {
        Error::Endpoint(_) | Error::Blocked { .. } => None,
        Error::Lost(loss) => hint_for_loss(*loss),
        Error::Compacted { .. } => Some("read the keys again, or use a later --rev"),
        Error::RevisionWentBack { .. } => Some("--initial does both"),
        Error::NotConnected { attempts }
            if attempts.iter().any(|attempt| attempt.is_tls_failure) =>
        {
            Some(TLS_HINT)
        }
        Error::NotConnected { .. } => Some(
            "is a member running there? List all members in --endpoints or QUORATE_ENDPOINTS, or \
             start a cluster with 'quorate dev'. If one does run, 'quorate doctor' shows why it \
             does not answer",
        ),
        // The member has confirmed the write, and has named the remedy.
        Error::OutcomeUnknown { .. } if error.kind() == Some(ErrorKind::ReplyLost) => None,
        Error::OutcomeUnknown { .. } => Some(
            "it can still take effect later, so repeat it only if running it twice is safe \
             (docs/using/guarantees.md#safe-retries)",
        ),
        Error::NoAnswer { .. } if error.kind() == Some(ErrorKind::UnreadableValue) => {
            Some(LOST_VALUES_HINT)
        }
        // The member has ended the call itself, and has named the remedy.
        Error::NoAnswer { code: Code::Aborted, .. } => None,
        Error::NoAnswer { .. } => Some(
            "is a majority of the members running? Check with 'quorate status --cluster', or raise \
             --command-timeout",
        ),
        // In quorate's own texts, the remedy follows a semicolon.
        Error::Rejected { code: Code::Unimplemented, message, .. } if message.contains("; ") => {
            None
        }
        Error::Rejected { code: Code::Unimplemented, .. } => {
            Some("the server at this endpoint does not support this call")
        }
        Error::Rejected { .. } => hint_for_kind(error.kind()?),
        // Clippy rejects this arm if it hides a variant that exists.
        _ => None,
    }
}

/// Returns a suggested fix for the loss of a lease, a lock or a leadership.
fn hint_for_loss(loss: Loss) -> Option<&'static str> {
    match loss {
        Loss::LeaseEnded | Loss::KeyDeleted => None,
        Loss::NotRenewed => {
            Some("check the members with 'quorate status --cluster', or use a longer TTL")
        }
        Loss::AccessDenied => Some(PERMISSION_HINT),
        _ => None,
    }
}

/// Returns a suggested fix for a request that the server has rejected.
fn hint_for_kind(kind: ErrorKind) -> Option<&'static str> {
    let (_, hint) = HINTS.iter().find(|(known, _)| *known == kind)?;
    Some(hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_port_is_recognised() {
        let error = Error::Rejected {
            endpoint: "127.0.0.1:2380".parse().unwrap(),
            code: Code::Unimplemented,
            message: String::new(),
            cause: None,
        };
        let text = Failure::from(error).to_string();
        assert!(text.starts_with("127.0.0.1:2380 does not serve clients"), "{text}");
        assert!(text.contains("its client port (2379 by default)"), "{text}");
    }

    #[test]
    fn an_unsupported_call_has_one_remedy() {
        let hint_for = |message: &str| {
            hint(&Error::Rejected {
                endpoint: "n1:2379".parse().unwrap(),
                code: Code::Unimplemented,
                message: message.to_owned(),
                cause: None,
            })
        };

        assert_eq!(hint_for("quorate does not support it; see docs/reference/etcd.md"), None);
        assert!(hint_for("unknown service quorate.Queue").is_some());
    }

    #[test]
    fn the_hint_for_a_long_ttl_names_the_limit() {
        let hint = hint_for_kind(ErrorKind::LeaseTtlTooLarge).unwrap();
        assert!(hint.contains(&format!(" {} ", quorate_store::LEASE_TTL_MAX)), "{hint}");
    }

    #[test]
    fn a_confirmed_write_is_not_reported_as_uncertain() {
        let describe = |kind: ErrorKind, numbers: &[u64]| {
            let error = Error::OutcomeUnknown {
                endpoint: "n1:2379".parse().unwrap(),
                code: Code::from_i32(kind.code() as i32),
                message: kind.text_with(numbers),
            };
            Failure::from(error).to_string()
        };

        let confirmed = describe(ErrorKind::ReplyLost, &[1]);
        let uncertain = describe(ErrorKind::TimedOut, &[]);
        for warning in ["may or may not have been applied", "can still take effect later"] {
            assert!(!confirmed.contains(warning), "{confirmed}");
            assert!(uncertain.contains(warning), "{uncertain}");
        }
    }

    #[test]
    fn a_failure_is_one_line_with_a_hint() {
        let error = Error::Rejected {
            endpoint: "127.0.0.1:2379".parse().unwrap(),
            code: Code::OutOfRange,
            message: "etcdserver: mvcc: required revision\nhas been compacted".to_owned(),
            cause: None,
        };
        let text = Failure::from(error).to_string();
        assert!(!text.contains('\n'), "{text}");

        let error = Error::Rejected {
            endpoint: "127.0.0.1:2379".parse().unwrap(),
            code: Code::OutOfRange,
            message: "etcdserver: mvcc: required revision has been compacted".to_owned(),
            cause: None,
        };
        assert_eq!(
            Failure::from(error).to_string(),
            "127.0.0.1:2379: etcdserver: mvcc: required revision has been compacted \
             (OutOfRange); use a later revision"
        );
    }
}
