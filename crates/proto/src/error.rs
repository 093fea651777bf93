//! The kind, the status code and the text of each error that programs recognise.
//!
//! etcd's protocol identifies an error only by its text. The server therefore writes these texts
//! from one table, and the client finds the kind in the same table.
//!
//! **Invariant:** a text never changes, because released clients compare it. The texts that do not
//! begin with `quorate:` equal those of etcd and its libraries, byte for byte.

use std::fmt;

use crate::Code;

/// The placeholder for a number in a text.
const NUMBER: &str = "{}";

/// Declares [`ErrorKind`] from rows of the form `Kind: Code, "text";`.
macro_rules! error_kinds {
    ($($kind:ident: $code:ident, $text:literal;)*) => {
        /// The cause of a failed request, as the server has reported it.
        ///
        /// It displays as its text. In that text, each `{}` stands for a number.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum ErrorKind {
            $(
                #[doc = concat!("`", $text, "`")]
                $kind,
            )*
        }

        impl ErrorKind {
            const ALL: &[Self] = &[$(Self::$kind),*];

            /// Returns the name of the variant.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => stringify!($kind),)*
                }
            }

            /// Returns the usual status code. The Lock and Election services often send
            /// [`Code::Unknown`] instead.
            #[doc(hidden)]
            #[must_use]
            pub const fn code(self) -> Code {
                match self {
                    $(Self::$kind => Code::$code,)*
                }
            }

            /// Returns the text, in which each `{}` stands for a number.
            #[must_use]
            pub const fn text(self) -> &'static str {
                match self {
                    $(Self::$kind => $text,)*
                }
            }
        }
    };
}

error_kinds! {
    // Keys and transactions
    EmptyKey: InvalidArgument, "etcdserver: key is not provided";
    KeyNotFound: InvalidArgument, "etcdserver: key not found";
    ValueProvided: InvalidArgument, "etcdserver: value is provided";
    LeaseProvided: InvalidArgument, "etcdserver: lease is provided";
    TooManyOps: InvalidArgument, "etcdserver: too many operations in txn request";
    DuplicateKey: InvalidArgument, "etcdserver: duplicate key given in txn request";
    InvalidSortOption: InvalidArgument, "etcdserver: invalid sort option";
    Compacted: OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    FutureRevision: OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    NotAnInteger: FailedPrecondition,
        "quorate: the key's value is not a decimal 64-bit integer, so nothing was added; set it \
         to one such as 0, without quotes, or delete it";
    Overflow: OutOfRange,
        "quorate: the sum does not fit into a signed 64-bit integer, so nothing was added; set \
         the key to a number that is closer to 0";
    CounterRange: InvalidArgument,
        "quorate: a condition compares one counter, and not a range; omit the end of the range";
    TtlTooSmall: InvalidArgument,
        "quorate: the TTL of an operation is below one second; use a positive number of seconds";
    NoSpace: ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    ReadTooLarge: ResourceExhausted,
        "quorate: the response has more than {} bytes; read in pages with a limit, resuming after \
         the last key";
    TooManyPairs: ResourceExhausted,
        "quorate: the response has more than {} pairs, which exceeds this member's memory; read in \
         pages with a limit, or use RangeStream";
    TxnReplyTooLarge: ResourceExhausted,
        "quorate: the transaction's reads return over {} pairs more than the store has keys, so \
         nothing was changed; set limits, or avoid overlapping ranges";
    TxnTooCostly: ResourceExhausted,
        "quorate: the transaction needs more than {} steps, and would delay all other writes, so \
         nothing was changed; read large ranges in their own request, or split the transaction";
    TxnTooDeep: InvalidArgument,
        "quorate: the transaction has more than {} levels of nested transactions; use fewer levels";
    WritesInRead: Internal, "quorate: a transaction that writes cannot run as a read";

    // Watches
    EmptyWatchRange: Unknown, "mvcc: watcher range is empty";
    DuplicateWatchId: Unknown, "mvcc: duplicate watch ID provided on the WatchStream";

    // Leases, locks and elections
    LeaseNotFound: NotFound, "etcdserver: requested lease not found";
    LeaseExists: FailedPrecondition, "etcdserver: lease already exists";
    LeaseTtlTooLarge: OutOfRange, "etcdserver: too large lease TTL";
    LockLeaseEnded: Unknown, "mutex: session is expired";
    ElectionNoLeader: Unknown, "election: no leader";
    ElectionNotLeader: Unknown, "election: not leader";

    // Topics
    TopicExists: AlreadyExists, "quorate: the topic already exists";
    TopicNotFound: NotFound, "quorate: topic not found; create it first";
    EmptyTopicName: InvalidArgument, "quorate: the topic name is empty; use 1 to {} bytes";
    LongTopicName: InvalidArgument, "quorate: the topic name is too long; use 1 to {} bytes";
    TooManyTopics: ResourceExhausted,
        "quorate: the limit of {} topics has been reached; delete a topic first";
    NoMessages: InvalidArgument,
        "quorate: no messages to send; provide at least one, which may be empty";
    TooManyMessages: InvalidArgument,
        "quorate: too many messages in one request; send at most {}";
    MessageTooLarge: InvalidArgument, "quorate: the message is too large; the limit is {} bytes";
    InvalidAckTime: InvalidArgument,
        "quorate: the visibility timeout is out of range; use 1 ms to 24 hours";
    InvalidAckCount: InvalidArgument,
        "quorate: invalid number of deliveries; acknowledge 1 to {} per request";
    TooManyIds: InvalidArgument, "quorate: too many message ids in one request; list at most {}";
    InvalidDelay: InvalidArgument,
        "quorate: the delay is invalid; use at most 365 days, and less than the topic's maximum \
         age";
    InvalidMaxAge: InvalidArgument,
        "quorate: the maximum age is out of range; use 1 second to 365 days, or 0 for no limit";
    InvalidNack: InvalidArgument,
        "quorate: the options of the nack contradict each other; a permanent failure has no \
         delay, an unprocessed message has no other option, and an interrupted one only a delay";
    InvalidPurge: InvalidArgument,
        "quorate: the purge has no valid selection, so nothing was removed; either ask for all \
         messages, or name a state or ids";
    SizeLimitNeedsRoot: PermissionDenied,
        "quorate: only root may raise or remove a topic's size limit, or delete a topic that root \
         has limited; ask an administrator, or purge the topic";
    TopicFull: ResourceExhausted,
        "quorate: the topic is full, so nothing was sent; let its workers catch up, purge its \
         dead letters, or raise its maximum size";
    TopicsFull: ResourceExhausted,
        "quorate: the topic has used its part of the space for topics, so nothing was sent; let \
         the workers catch up, purge dead letters, or raise the quota";
    DeliveryLost: FailedPrecondition,
        "quorate: a delivery is no longer valid, so nothing was changed; its message has been \
         acknowledged, purged, nacked or delivered again, so abandon this attempt";
    TooManyTopicOps: InvalidArgument,
        "quorate: the transaction has too many operations on topics; use at most {} sends and \
         acknowledgements each";
    NoAgreedTime: Unavailable,
        "quorate: the members' clocks have not agreed on the time that a delay or a maximum age \
         needs, so nothing was changed; synchronize the clocks, or start the missing members";

    // Users and roles
    RootUserNotFound: FailedPrecondition, "etcdserver: root user does not exist";
    RootRoleNotGranted: FailedPrecondition, "etcdserver: root user does not have root role";
    UserExists: FailedPrecondition, "etcdserver: user name already exists";
    UserEmpty: InvalidArgument, "etcdserver: user name is empty";
    UserNotFound: FailedPrecondition, "etcdserver: user name not found";
    RoleExists: FailedPrecondition, "etcdserver: role name already exists";
    RoleNotFound: FailedPrecondition, "etcdserver: role name not found";
    RoleEmpty: InvalidArgument, "etcdserver: role name is empty";
    AuthFailed: InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    NoPasswordUser: Unknown, "auth: authentication failed, password was given for no password user";
    PasswordTooLong: Unknown, "bcrypt: password length exceeds 72 bytes";
    PermissionNotGiven: InvalidArgument, "etcdserver: permission not given";
    PermissionDenied: PermissionDenied, "etcdserver: permission denied";
    RoleNotGranted: FailedPrecondition, "etcdserver: role is not granted to the user";
    PermissionNotGranted: FailedPrecondition, "etcdserver: permission is not granted to the role";
    AuthNotEnabled: FailedPrecondition, "etcdserver: authentication is not enabled";
    InvalidToken: Unauthenticated, "etcdserver: invalid auth token";
    CannotSignToken: Unknown, "auth: token signing attempted with verify-only key";
    InvalidAuthManagement: InvalidArgument, "etcdserver: invalid auth management";
    OldAuthRevision: InvalidArgument, "etcdserver: revision of auth store is old";
    AuthFull: ResourceExhausted,
        "quorate: the users and roles have reached their limit of 64 MiB; delete some";
    MalformedAuthCommand: Internal,
        "quorate: the command is malformed; run the same version on all members";

    // Membership and maintenance
    MemberExists: FailedPrecondition, "etcdserver: member ID already exist";
    MemberNotFound: NotFound, "etcdserver: member not found";
    PeerUrlExists: FailedPrecondition, "etcdserver: Peer URLs already exists";
    InvalidMemberUrls: InvalidArgument, "etcdserver: given member URLs are invalid";
    NotEnoughStarted: FailedPrecondition,
        "etcdserver: re-configuration failed due to not enough started members";
    NotALearner: FailedPrecondition, "etcdserver: can only promote a learner member";
    LearnerNotReady: FailedPrecondition,
        "etcdserver: can only promote a learner member which is in sync with leader";
    TooManyLearners: FailedPrecondition, "etcdserver: too many learner members in cluster";
    Unhealthy: Unavailable, "etcdserver: unhealthy cluster";
    NotLeader: FailedPrecondition, "etcdserver: not leader";
    InvalidTransferee: FailedPrecondition, "etcdserver: bad leader transferee";
    TransferTimedOut: Unavailable, "etcdserver: request timed out, leader transfer took too long";
    MalformedDowngradeVersion: InvalidArgument, "etcdserver: wrong downgrade target version format";
    InvalidDowngradeVersion: InvalidArgument, "etcdserver: invalid downgrade target version";
    UnknownMethod: Unknown, "etcdserver: unknown method";

    // Any request
    RequestTooLarge: InvalidArgument, "etcdserver: request is too large";
    TooLargeToReceive: ResourceExhausted, "grpc: received message larger than max ({} vs. {})";
    TooLargeToSend: ResourceExhausted, "grpc: trying to send message larger than max ({} vs. {})";
    TooManyRequests: ResourceExhausted, "etcdserver: too many requests";
    NoLeader: Unavailable, "etcdserver: no leader";
    TimedOut: Unavailable, "etcdserver: request timed out";
    Stopped: Unavailable, "etcdserver: server stopped";
    LoadingSnapshot: Unavailable,
        "quorate: this member is loading a checkpoint; retry, or use another member";
    UnreadableValue: Unavailable,
        "quorate: a value is unreadable on this member's disk; retry, or use another member. If \
         there is none, the member's log names the lost keys";
    MalformedCommand: Internal, "quorate: cannot decode the command";
    ReplyLost: FailedPrecondition,
        "quorate: session: sequence {} was applied once, but its reply was not kept; read the data \
         to see the result";

    // Errors that only etcd or its gRPC proxy sends
    NotCapable: FailedPrecondition, "etcdserver: not capable";
    NotSupportedForLearner: FailedPrecondition, "etcdserver: rpc not supported for learner";
    TooLargeToForward: ResourceExhausted, "trying to send message larger than max ({} vs. {})";
}

impl ErrorKind {
    /// Returns the kind of the error with this message, or `None` if the table lacks it.
    #[must_use]
    pub fn of(message: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.has_text(message))
    }

    /// Returns the text with these numbers in the place of its `{}`.
    ///
    /// # Panics
    ///
    /// Panics unless the text has one placeholder for each number.
    #[doc(hidden)]
    #[must_use]
    pub fn text_with(self, numbers: &[impl fmt::Display]) -> String {
        let placeholders = self.text().matches(NUMBER).count();
        assert_eq!(placeholders, numbers.len(), "{self:?} needs one number for each placeholder");

        let mut text = self.text().to_owned();
        for number in numbers {
            text = text.replacen(NUMBER, &number.to_string(), 1);
        }
        text
    }

    /// Returns whether `message` is this kind's text, with any numbers.
    fn has_text(self, message: &str) -> bool {
        let mut text = self.text();
        let mut message = message;

        while let Some((words, later_text)) = text.split_once(NUMBER) {
            let Some(from_number) = message.strip_prefix(words) else { return false };
            message = from_number.trim_start_matches(|next: char| next.is_ascii_digit());
            text = later_text;
        }

        message == text
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_text_leads_back_to_its_own_kind() {
        for &kind in ErrorKind::ALL {
            let numbers = vec![1_048_576; kind.text().matches(NUMBER).count()];
            assert_eq!(ErrorKind::of(&kind.text_with(&numbers)), Some(kind));
        }
    }

    #[test]
    fn numbers_replace_the_placeholders_in_order() {
        let text = ErrorKind::TooLargeToReceive.text_with(&[20, 10]);
        assert_eq!(text, "grpc: received message larger than max (20 vs. 10)");
    }

    #[test]
    fn a_similar_text_has_no_kind() {
        for message in [
            "",
            "no leader",
            "etcdserver: request timed out, possibly due to connection lost",
            "the key 'etcdserver: no leader'",
            "grpc: received message larger than max (many vs. 10)",
            "grpc: received message larger than max (20 vs. 10) twice",
        ] {
            assert_eq!(ErrorKind::of(message), None, "{message}");
        }
    }
}
