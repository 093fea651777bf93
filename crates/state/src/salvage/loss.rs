//! The parts that a salvaged state can lack.

use std::fmt;

use bytes::Bytes;
use quorate_queue::LostMessages;
use quorate_raft::Index;
use quorate_store::Gap;

/// One thing that a state lacks. Its text is one line, and continues the word "Missing:".
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Changes of keys, in a checkpoint or a backup.
    Changes(Gap),
    /// The end of the log, which may have changed anything.
    Entries {
        /// The first entry that was not applied.
        first: Index,
        /// The last revision that the state has from the cluster.
        revision: i64,
    },
    /// A key whose current value is unreadable.
    Value(Bytes),
    /// The leases and version numbers of the keys that were rebuilt from value files.
    Versions {
        /// The number of those keys.
        keys: usize,
    },
    /// The earlier values of all keys.
    History,
    /// The time to live of the lease with this id.
    Lease(i64),
    /// The leases that no key names.
    EmptyLeases,
    /// The contents of messages.
    Messages(LostMessages),
    /// The list of the topics, with their settings and the progress of their messages.
    Topics,
    /// The users and roles.
    Users,
    /// The sessions, and the other small parts of the head.
    Sessions,
    /// A loss of which only the text is known, such as one from an earlier salvage.
    Recorded(String),
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Changes(gap) => write_gap(f, gap),
            Self::Entries { first, revision } => write!(
                f,
                "any writes after revision {revision}, also to topics and users (from log entry \
                 {first} on)"
            ),
            Self::Value(key) => write!(f, "the key '{}', whose value is lost", key.escape_ascii()),
            Self::Versions { keys } => write!(
                f,
                "the leases and version numbers of {keys} of those keys, which were rebuilt from \
                 their large values"
            ),
            Self::History => f.write_str("the history; only the newest value of each key remains"),
            Self::Lease(id) => write!(
                f,
                "the time to live of the lease {id:016x}; its keys stay until you revoke it"
            ),
            Self::EmptyLeases => f.write_str("any leases without keys"),
            Self::Messages(LostMessages { topic, ids }) => {
                write!(f, "the messages {} to {} of the topic {topic:?}", ids.start(), ids.end())
            }
            Self::Topics => f.write_str(
                "the list of topics and their settings; messages may be missing, or come back",
            ),
            Self::Users => f.write_str("any users and roles; access control may now be DISABLED"),
            Self::Sessions => f.write_str("any sessions, alarms and notes of an earlier salvage"),
            Self::Recorded(text) => f.write_str(text),
        }
    }
}

fn write_gap(f: &mut fmt::Formatter<'_>, gap: &Gap) -> fmt::Result {
    match gap.through {
        Some(last) => write!(f, "the changes in the revisions {} to {last}", gap.after + 1)?,
        None => write!(f, "any changes after revision {}", gap.after)?,
    }
    f.write_str(" of all keys")?;

    // A bound with a final zero byte is the successor of a real key, which reads better.
    match &gap.key[..] {
        [] => {}
        [previous @ .., 0] => write!(f, " after '{}'", previous.escape_ascii())?,
        first => write!(f, " from '{}'", first.escape_ascii())?,
    }
    match gap.range_end.as_deref() {
        None => Ok(()),
        Some([last @ .., 0]) => write!(f, " through '{}'", last.escape_ascii()),
        Some(end) => write!(f, " before '{}'", end.escape_ascii()),
    }
}
