//! The types and checks of single settings: timers, peer addresses, member names and size limits.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_net::Url;
use quorate_raft::{MemberLabel, NodeId};

/// The maximum size of a command. Heartbeats can be delayed behind a command, so handling a command
/// must take far less than an election timeout.
pub const COMMAND_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum number of commands in one call of [`Client::propose_many`](crate::Client).
pub const BATCH_COMMANDS_MAX: usize = 1024;

/// The minimum size of the secret of a [`crate::SharedPort`].
pub(crate) const SECRET_BYTES_MIN: usize = 16;

/// Another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The member id.
    pub id: NodeId,
    /// The peer URLs, which are tried in turn.
    pub urls: Vec<String>,
}

/// The timers of Raft (§5.2, §9.3 of the paper).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timing {
    /// The time between heartbeats. It must be at most a third of the election timeout.
    pub heartbeat_interval: Duration,
    /// The minimum time without a leader before a member starts an election.
    pub election_timeout: Duration,
    /// The maximum election timeout, usually twice the minimum and at most
    /// [`Timing::ELECTION_TIMEOUT_MAX`]. Each timeout is chosen at random between the two, to avoid
    /// split votes.
    pub election_timeout_max: Duration,
}

impl Default for Timing {
    /// Returns a heartbeat interval of 100 ms and an election timeout of one to two seconds.
    fn default() -> Self {
        Self::new(Duration::from_millis(100), Duration::from_secs(1))
    }
}

impl Timing {
    /// The upper limit of the election timeout. It catches a value that was specified in the wrong
    /// unit.
    pub const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(30 * 60);

    /// The minimum number of heartbeats per election timeout. With fewer, late heartbeats would
    /// depose a healthy leader.
    const HEARTBEATS_MIN: u32 = 3;

    /// Returns timers whose election timeout ranges from `election_timeout` to twice that value.
    #[must_use]
    pub const fn new(heartbeat_interval: Duration, election_timeout: Duration) -> Self {
        let election_timeout_max = election_timeout.saturating_mul(2);
        Self { heartbeat_interval, election_timeout, election_timeout_max }
    }

    /// Validates the timers.
    ///
    /// # Errors
    /// Returns the first violated rule.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.heartbeat_interval.is_zero() {
            return Err(ConfigError::HeartbeatZero);
        }

        let election_timeout_min = self.heartbeat_interval.saturating_mul(Self::HEARTBEATS_MIN);
        if self.election_timeout < election_timeout_min {
            return Err(ConfigError::HeartbeatTooLong {
                heartbeat_interval: self.heartbeat_interval,
                election_timeout: self.election_timeout,
            });
        }

        if self.election_timeout_max <= self.election_timeout {
            return Err(ConfigError::ElectionTimeoutRangeEmpty {
                election_timeout: self.election_timeout,
                election_timeout_max: self.election_timeout_max,
            });
        }

        if Self::ELECTION_TIMEOUT_MAX < self.election_timeout_max {
            return Err(ConfigError::ElectionTimeoutTooLong {
                election_timeout_max: self.election_timeout_max,
            });
        }

        Ok(())
    }
}

/// Validates the peer URLs of a member.
pub(crate) fn check_urls(id: NodeId, urls: &[String]) -> Result<(), ConfigError> {
    if urls.is_empty() {
        return Err(ConfigError::Unreachable { id: id.value() });
    }

    for url in urls {
        Url::parse(url).map_err(|reason| ConfigError::Address {
            address: url.clone(),
            reason,
            form: "http://host:port",
        })?;
    }
    Ok(())
}

/// Returns the peer URL for `host:port`. A URL is returned unchanged.
pub(crate) fn peer_url(address: &str, has_tls: bool) -> String {
    if address.contains("://") {
        return address.to_owned();
    }

    let scheme = if has_tls { "https" } else { "http" };
    format!("{scheme}://{address}")
}

/// Checks that `address` is a `host:port` that peers can connect to.
pub(crate) fn check_address(address: &str) -> Result<(), ConfigError> {
    check_host_and_port(address).map_err(|reason| ConfigError::Address {
        address: address.to_owned(),
        reason,
        form: "host:port",
    })
}

/// Like [`check_address`], but the error is only the reason.
fn check_host_and_port(address: &str) -> Result<(), &'static str> {
    if address.contains('/') {
        return Err("it has a scheme or a path");
    }

    // Split at the last colon, because an IPv6 address has colons of its own.
    let Some((host, port)) = address.rsplit_once(':') else { return Err("it has no port") };
    if host.is_empty() {
        return Err("it has no host");
    }
    if host.contains(char::is_whitespace) {
        return Err("it contains a space");
    }

    let is_in_brackets = host.starts_with('[') && host.ends_with(']');
    if host.contains(':') && !is_in_brackets {
        return Err("its IPv6 address is not in brackets");
    }

    match port.parse::<u16>() {
        Ok(0) => Err("peers cannot connect to port 0"),
        Ok(_) => Ok(()),
        Err(_) => Err("its port is not a number from 1 to 65535"),
    }
}

/// An invalid configuration. Nothing was written or started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The cluster knows the member at this address by another id.
    #[error(
        "the cluster knows this member as {}, not as {}; start it with the id that it was \
         added with",
        MemberLabel(*found), MemberLabel(*id)
    )]
    OtherMember {
        /// The id in the settings.
        id: u64,
        /// The id in the cluster's membership.
        found: u64,
    },
    /// The member list is empty.
    #[error(
        "the cluster has no members; list all members, including this one: (1, \"host:port\"), …"
    )]
    NoMembers,
    /// A member has the id 0.
    #[error("a member has the id 0, which is reserved; number the members from 1")]
    IdZero,
    /// Two members have the same id.
    #[error("two members have the id {id}; each member needs a unique id")]
    DuplicateId {
        /// The id.
        id: u64,
    },
    /// Two members have the same address.
    #[error(
        "members {first} and {second} are both at {address}; each member needs its own address"
    )]
    DuplicateAddress {
        /// The address.
        address: String,
        /// The first member with this address.
        first: u64,
        /// The second member with this address.
        second: u64,
    },
    /// This member is not in the member list.
    #[error("member {id} is not in the member list ({known}); add it, or start one of these")]
    NotAMember {
        /// The id.
        id: u64,
        /// The ids in the member list.
        known: String,
    },
    /// An address is invalid.
    #[error("'{address}' is not a valid peer address: {reason}; use {form}")]
    Address {
        /// The address.
        address: String,
        /// The reason why the address is invalid.
        reason: &'static str,
        /// The expected format.
        form: &'static str,
    },
    /// A member has no address.
    #[error("member {id} has no URL; specify at least one peer URL")]
    Unreachable {
        /// The member id.
        id: u64,
    },
    /// This member has a TLS listener, but no TLS settings.
    #[error("an https:// peer URL needs TLS; specify a peer certificate, its key and the CA")]
    TlsMissing,
    /// The secret of the shared port could be guessed.
    #[error("the secret of the shared port is too short; use at least {SECRET_BYTES_MIN} bytes")]
    SecretTooShort,
    /// The heartbeat interval is zero.
    #[error("heartbeat_interval is zero; set it to a tenth of election_timeout")]
    HeartbeatZero,
    /// Too few heartbeats fit into an election timeout.
    #[error(
        "election_timeout {election_timeout:?} is less than three times heartbeat_interval \
         {heartbeat_interval:?}, so a healthy leader could be deposed; raise the timeout or lower \
         the interval"
    )]
    HeartbeatTooLong {
        /// The interval.
        heartbeat_interval: Duration,
        /// The minimum election timeout.
        election_timeout: Duration,
    },
    /// The range of election timeouts is empty.
    #[error(
        "election_timeout_max {election_timeout_max:?} is not above election_timeout \
         {election_timeout:?}, so all members would start elections at once and split the vote; \
         set it to twice election_timeout"
    )]
    ElectionTimeoutRangeEmpty {
        /// The minimum election timeout.
        election_timeout: Duration,
        /// The maximum election timeout.
        election_timeout_max: Duration,
    },
    /// An election timeout is longer than [`Timing::ELECTION_TIMEOUT_MAX`].
    #[error(
        "election_timeout_max {election_timeout_max:?} is more than half an hour; check its unit \
         (a typical value is two seconds)"
    )]
    ElectionTimeoutTooLong {
        /// The timeout.
        election_timeout_max: Duration,
    },
}

type Lookup = dyn Fn(NodeId) -> Option<String> + Send + Sync;

/// A lookup of member names, so that log messages show `peer=n2` instead of an id. A member without
/// a name is shown by its id.
#[derive(Clone, Default)]
pub struct Names {
    lookup: Option<Arc<Lookup>>,
    /// The names from the settings, by member number.
    initial: Arc<BTreeMap<u64, String>>,
    /// True if a certificate must also match a name in `initial`.
    pub(crate) trusts_initial: bool,
}

impl Names {
    /// Creates names backed by `lookup`. It is called for each log line that names a member, and
    /// must not block.
    pub fn new(lookup: impl Fn(NodeId) -> Option<String> + Send + Sync + 'static) -> Self {
        Self { lookup: Some(Arc::new(lookup)), ..Self::default() }
    }

    /// Adds the names from the settings, for the member numbers that the lookup does not know yet.
    ///
    /// A member that starts with data uses these names only in log messages, and not to check
    /// certificates. The settings may derive the numbers from URLs, so after a move they could
    /// assign a name to the wrong member.
    #[must_use]
    pub fn with_initial(self, names: BTreeMap<u64, String>) -> Self {
        Self { initial: Arc::new(names), ..self }
    }

    /// Returns the name of a member, or its id.
    #[must_use]
    pub fn of(&self, id: NodeId) -> String {
        let name = self.find(id).or_else(|| self.initial_name(id));
        name.unwrap_or_else(|| id.label().to_string())
    }

    /// Returns the name that a member's certificate must have. Returns `None` if the name is
    /// unknown or empty.
    pub(crate) fn find(&self, id: NodeId) -> Option<String> {
        let lookup = self.lookup.as_ref()?;
        match lookup(id) {
            None if self.trusts_initial => self.initial_name(id),
            name => name.filter(|name| !name.is_empty()),
        }
    }

    fn initial_name(&self, id: NodeId) -> Option<String> {
        self.initial.get(&id.value()).filter(|name| !name.is_empty()).cloned()
    }
}

impl fmt::Debug for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Names").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_nobody_can_connect_to_is_rejected_with_the_reason() {
        for (address, expected) in [
            ("http://h:1", "it has a scheme or a path"),
            ("h", "it has no port"),
            (":1", "it has no host"),
            ("a b:1", "it contains a space"),
            ("::1:80", "its IPv6 address is not in brackets"),
            ("h:0", "peers cannot connect to port 0"),
            ("h:65536", "its port is not a number from 1 to 65535"),
        ] {
            let Err(ConfigError::Address { reason, .. }) = check_address(address) else {
                panic!("{address} was accepted");
            };
            assert_eq!(reason, expected, "{address}");
        }
    }

    fn timing(heartbeat_millis: u64, election_millis: u64) -> Timing {
        Timing::new(Duration::from_millis(heartbeat_millis), Duration::from_millis(election_millis))
    }

    #[test]
    fn the_heartbeat_interval_must_not_be_zero() {
        assert_eq!(timing(0, 1000).check(), Err(ConfigError::HeartbeatZero));
    }

    #[test]
    fn three_heartbeats_must_fit_into_an_election_timeout() {
        let frequent = timing(100, 1000);
        let rare = timing(400, 1000);

        assert_eq!(frequent.check(), Ok(()));
        assert!(matches!(rare.check(), Err(ConfigError::HeartbeatTooLong { .. })));
    }

    #[test]
    fn an_election_timeout_of_hours_is_rejected() {
        let result = timing(100, 10_000_000).check();

        assert!(matches!(result, Err(ConfigError::ElectionTimeoutTooLong { .. })));
    }

    #[test]
    fn the_range_of_election_timeouts_must_not_be_empty() {
        let default = Timing::default();
        let fixed = Timing { election_timeout_max: default.election_timeout, ..default };

        assert!(matches!(fixed.check(), Err(ConfigError::ElectionTimeoutRangeEmpty { .. })));
    }

    #[test]
    fn a_member_without_a_name_is_shown_by_its_id() {
        let names = Names::new(|id| match id.value() {
            1 => Some("n1".to_owned()),
            2 => Some(String::new()),
            _ => None,
        });

        assert_eq!(names.of(NodeId::new(1)), "n1");
        assert_eq!(names.of(NodeId::new(2)), "2", "an empty name counts as missing");
        assert_eq!(names.of(NodeId::new(31)), "31", "the id is decimal");
        assert_eq!(Names::default().of(NodeId::new(1)), "1");
    }
}
