//! The commands, flags and pages that an operator needs after a failed start or a stop.
//!
//! The library's errors also reach programs that have none of these, so they state the fix only in
//! general words. This module appends the concrete one, which it selects by the error's type.

use std::fmt::Display;

use quorate_archive::EARLIER_RELEASE_ADVICE;
use quorate_log::OpenError as LogError;
use quorate_node::{ForceError, JoinError};
use quorate_node::{Halted, StartError};
use quorate_replica::{Fatal, OpenError, Precedence};

const SALVAGE: &str = "To save a snapshot of the remaining data, run 'quorate snapshot salvage'";

const DIVERGED: &str = "See docs/recovering/repair.md#diverged-states";

/// Returns the reason why a member has stopped, with the advice for its operator.
#[must_use]
pub fn explain_halt(halted: &Halted) -> String {
    let advice = match halted {
        Halted::Removed | Halted::NotAFounder => Some(
            "Start it with --join, or run 'quorate member add' and start it with \
             '--initial-cluster-state existing'",
        ),
        Halted::Failed(error) => error.of_replica().and_then(for_fatal),
        Halted::Requested | Halted::Replaced | Halted::MustRejoin { .. } => None,
        _ => None,
    };
    append(halted, advice)
}

/// Returns the reason why a member does not start, with the advice for its operator.
pub(crate) fn explain_start(error: &StartError) -> String {
    let advice = match error {
        StartError::Join(JoinError::Unknown { .. }) => Some("Run 'quorate member add'"),
        StartError::Join(JoinError::Unreachable { .. }) => Some(
            "If most members have lost their data, see docs/recovering/repair.md#lost-majority",
        ),
        StartError::Force(ForceError::Outranked { precedence, .. }) => Some(for_force(*precedence)),
        StartError::Force(ForceError::LeftBehind) => {
            Some("The setting is --force-new-cluster. See docs/recovering/repair.md#lost-majority")
        }
        StartError::Open(error) => for_replica(error.of_replica()),
        StartError::NoIdentity { .. } => Some(SALVAGE),
        StartError::Join(JoinError::Superseded { .. })
        | StartError::Config(_)
        | StartError::Listen { .. }
        | StartError::OtherCluster { .. }
        | StartError::DataDir { .. }
        | StartError::Io { .. } => None,
        StartError::Join(_) | StartError::Force(_) | _ => None,
    };
    append(error, advice)
}

fn append(error: &impl Display, advice: Option<&str>) -> String {
    match advice {
        Some(advice) => format!("{error}. {advice}"),
        None => error.to_string(),
    }
}

fn for_fatal(fatal: &Fatal) -> Option<&'static str> {
    match fatal {
        Fatal::StateFailed(_) => Some(SALVAGE),
        Fatal::Diverged { .. } => Some(DIVERGED),
        Fatal::Superseded { .. } => {
            Some("To force a new cluster, start this member with --force-new-cluster")
        }
        Fatal::SupersededByEtcd { .. } => Some("See docs/operating/from-etcd.md"),
        Fatal::Contradicted { .. } => Some("See docs/recovering/repair.md#split-cluster"),
        Fatal::EntriesLost { .. } => Some("See docs/recovering/repair.md#an-old-copy-of-a-disk"),
        Fatal::Unmarked { cause, .. } => for_fatal(cause),
        Fatal::Read(_) | Fatal::Version(_) | Fatal::UnexpectedProposal { .. } => None,
    }
}

const fn for_force(precedence: Precedence) -> &'static str {
    match precedence {
        Precedence::Forced | Precedence::LowerId => {
            "To add the host, run 'quorate member add'. To accept the loss, add --accept-data-loss"
        }
        Precedence::HasLeader => {
            "To start normally, omit --force-new-cluster. To accept the loss, add \
             --accept-data-loss"
        }
        Precedence::NewerLog => {
            "Use --force-new-cluster on that member, or add --accept-data-loss on this one"
        }
    }
}

const fn for_replica(error: &OpenError) -> Option<&'static str> {
    match error {
        OpenError::Log(error) => for_log(error),
        OpenError::Diverged { .. } => Some(DIVERGED),
        // The marker has only the text of the earlier stop, so this covers each of its causes.
        OpenError::Superseded { .. } => Some(
            "To force a new cluster, start this member with --force-new-cluster. First see \
             docs/recovering/repair.md#split-cluster, or docs/operating/from-etcd.md if the other \
             cluster runs etcd",
        ),
        OpenError::Restore(_)
        | OpenError::Version(_)
        | OpenError::Membership { .. }
        | OpenError::MissingSnapshot { .. }
        | OpenError::StateUnreadable(_)
        | OpenError::StateWithoutLog { .. }
        | OpenError::StateWithOtherData
        | OpenError::StateAfterBackup { .. }
        | OpenError::StateMismatch { .. }
        | OpenError::Unfinished { .. }
        | OpenError::Mark { .. }
        | OpenError::Snapshots(_)
        | OpenError::Descriptors
        | OpenError::NotEmpty { .. }
        | OpenError::NoData { .. }
        | OpenError::EmptyLog
        | OpenError::WasRemoved
        | OpenError::Close(_)
        | OpenError::Reset { .. } => None,
    }
}

const fn for_log(error: &LogError) -> Option<&'static str> {
    match error {
        LogError::EarlierRelease { .. } => Some(EARLIER_RELEASE_ADVICE),
        LogError::Damaged { .. } => Some(
            "List the other members in --initial-cluster, or save a snapshot of the remaining data \
             with 'quorate snapshot salvage'",
        ),
        LogError::Unreadable { .. } => Some(SALVAGE),
        LogError::Locked { .. }
        | LogError::Foreign { .. }
        | LogError::Incompatible { .. }
        | LogError::Full { .. }
        | LogError::Io { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use quorate_raft::Index;

    use super::*;
    use crate::ServerError;

    #[test]
    fn a_failed_start_has_the_fact_once_and_then_the_command() {
        let error = StartError::NoIdentity { path: "data".to_owned() };
        let fact = error.to_string();

        let error = ServerError::from(error);
        assert_eq!(error.to_string(), format!("{fact}. {SALVAGE}"));
        assert!(std::error::Error::source(&error).is_none());
    }

    #[test]
    fn the_text_of_a_failure_selects_no_advice() {
        let text = Fatal::EntriesLost { index: Index::new(7) }.to_string();
        assert_eq!(explain_halt(&Halted::Failed(text.as_str().into())), text);
    }

    #[test]
    fn a_failure_without_its_marker_keeps_the_advice() {
        let cause = Box::new(Fatal::Diverged { index: Index::new(7), own: 1, majority: 2 });
        let fatal = Fatal::Unmarked { cause, error: io::ErrorKind::StorageFull.into() };
        assert_eq!(for_fatal(&fatal), Some(DIVERGED));
    }
}
