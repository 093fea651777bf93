//! gRPC errors. They use etcd's codes and texts, because clients match on both.

use std::fmt::Display;

use quorate_node::{
    ChangeError, ChangeErrorKind, Error as NodeError, Impairment, LeadershipTransferError,
};
use quorate_raft::TransferError;
use quorate_replica::EnqueueError;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// Converts a store error.
pub(crate) fn of_store(error: quorate_store::Error) -> Status {
    Status::new(Code::from_i32(error.code().number()), error.to_string())
}

/// Converts a denial, or an error from changing users and roles.
pub(crate) fn of_auth(error: quorate_auth::Error) -> Status {
    Status::new(Code::from_i32(error.code() as i32), error.to_string())
}

/// Converts a queue error.
pub(crate) fn of_queue(error: quorate_queue::Error) -> Status {
    Status::new(Code::from_i32(error.code().number()), error.to_string())
}

/// etcd's text for a write that is rejected for lack of quota or disk space.
pub(crate) const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// The metadata that distinguishes an alarm from a full disk, which may affect only one member.
const ALARM: &str = "quorate-alarm";

/// Returns the error for a write that a replicated alarm rejects.
pub(crate) fn quota_exceeded() -> Status {
    let mut status = Status::resource_exhausted(NO_SPACE);
    status.metadata_mut().insert(ALARM, MetadataValue::from_static("NOSPACE"));
    status
}

pub(crate) fn is_quota_exceeded(status: &Status) -> bool {
    status.metadata().contains_key(ALARM)
}

/// Converts a node error.
pub(crate) fn of_node(error: NodeError) -> Status {
    match error {
        NodeError::Rejected(EnqueueError::Overloaded) => too_many_requests(),
        NodeError::Rejected(EnqueueError::DiskFull) => Status::resource_exhausted(NO_SPACE),
        NodeError::Unknown => timed_out(),
        NodeError::TooLarge { .. } => too_large(),
        NodeError::Stopped => stopped(),
    }
}

/// Returns the error for a member that has stopped.
pub(crate) fn stopped() -> Status {
    Status::unavailable("etcdserver: server stopped")
}

/// The metadata of a call that a draining member has not executed. Any other member may execute it.
const DRAINING: &str = "quorate-draining";

/// Returns the error for a call that a draining member ends. A write may have been applied.
///
/// The text must not be that of [`no_leader`], after which etcd's clients do not resume a watch.
pub(crate) fn cannot_serve(impairment: Impairment) -> Status {
    if impairment == Impairment::Stopping {
        return stopped();
    }
    let text =
        format!("quorate: this member cannot serve, because {impairment}; use another member");
    Status::unavailable(text)
}

/// Returns the error for a call that a draining member does not begin.
pub(crate) fn draining(impairment: Impairment) -> Status {
    let mut status = cannot_serve(impairment);
    status.metadata_mut().insert(DRAINING, MetadataValue::from_static("true"));
    status
}

/// Converts a leadership transfer error.
pub(crate) fn of_transfer(error: LeadershipTransferError) -> Status {
    match error {
        LeadershipTransferError::Rejected(TransferError::NotLeader { .. }) => {
            Status::failed_precondition("etcdserver: not leader")
        }
        LeadershipTransferError::Rejected(
            TransferError::NotAVoter | TransferError::NoSuccessor,
        ) => Status::failed_precondition("etcdserver: bad leader transferee"),
        LeadershipTransferError::Rejected(error @ TransferError::Impaired) => {
            Status::failed_precondition(format!("quorate: {error}"))
        }
        LeadershipTransferError::Rejected(error @ TransferError::InProgress { .. }) => {
            Status::unavailable(error.to_string())
        }
        LeadershipTransferError::NotElected { .. } => {
            Status::unavailable("etcdserver: request timed out, leader transfer took too long")
        }
        LeadershipTransferError::Stopped => of_node(NodeError::Stopped),
    }
}

/// Converts a membership change error.
pub(crate) fn of_change(error: &ChangeError, is_removal: bool) -> Status {
    let too_few = "etcdserver: re-configuration failed due to not enough started members";
    match error.kind {
        ChangeErrorKind::NotFound => Status::not_found("etcdserver: member not found"),
        ChangeErrorKind::Exists | ChangeErrorKind::WasRemoved => {
            Status::failed_precondition("etcdserver: member ID already exist")
        }
        ChangeErrorKind::AddressTaken => {
            Status::failed_precondition("etcdserver: Peer URLs already exists")
        }
        ChangeErrorKind::NotALearner => {
            Status::failed_precondition("etcdserver: can only promote a learner member")
        }
        ChangeErrorKind::NotReady => Status::failed_precondition(
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        ChangeErrorKind::Unreachable => Status::unavailable("etcdserver: unhealthy cluster"),
        ChangeErrorKind::TooMany => {
            Status::failed_precondition("etcdserver: too many learner members in cluster")
        }
        // The request would remove the last member.
        ChangeErrorKind::Invalid if is_removal => Status::failed_precondition(too_few),
        ChangeErrorKind::Invalid => bad_urls(),
        ChangeErrorKind::InProgress => Status::unavailable(format!("quorate: {error}")),
        ChangeErrorKind::DiskFull => of_node(NodeError::Rejected(EnqueueError::DiskFull)),
        ChangeErrorKind::NotLeader | ChangeErrorKind::Unknown => timed_out(),
        ChangeErrorKind::Stopped => of_node(NodeError::Stopped),
    }
}

/// Returns the error for a downgrade to `target`. etcd accepts only the previous minor version.
pub(crate) fn of_downgrade(target: &str) -> Status {
    let parse = |version: &str| -> Option<(u32, u32)> {
        let numbers = version.split(['-', '+']).next()?.splitn(4, '.').map(str::parse);
        match numbers.collect::<Result<Vec<_>, _>>().ok()?[..] {
            [major, minor] | [major, minor, _] => Some((major, minor)),
            _ => None,
        }
    };
    let previous = parse(crate::API_VERSION).map(|(major, minor)| (major, minor - 1));
    match parse(target) {
        None => Status::invalid_argument("etcdserver: wrong downgrade target version format"),
        target if target == previous => Status::failed_precondition(
            "quorate: etcd cannot read this data directory, so a downgrade in place is impossible; \
             run `etcdctl snapshot save` and restore the file with etcdutl \
             (docs/operating/migration.md)",
        ),
        Some(_) => Status::invalid_argument("etcdserver: invalid downgrade target version"),
    }
}

/// Returns the error for invalid member URLs.
pub(crate) fn bad_urls() -> Status {
    Status::invalid_argument("etcdserver: given member URLs are invalid")
}

/// Returns the error for a request that timed out. Its proposal may still be applied.
pub(crate) fn timed_out() -> Status {
    Status::unavailable("etcdserver: request timed out")
}

/// Returns the error for a snapshot download that was too slow.
pub(crate) fn snapshot_aborted() -> Status {
    Status::aborted(
        "quorate: snapshot download aborted: the client stopped reading, or the backup retained \
         more history than the quota allows; retry over a faster connection",
    )
}

/// Returns the error for a request that exceeds a concurrency or memory limit.
pub(crate) fn too_many_requests() -> Status {
    Status::resource_exhausted("etcdserver: too many requests")
}

/// Returns the error for an exhausted budget. Clients resume their watchers only after this code.
pub(crate) fn stream_overloaded() -> Status {
    Status::unavailable(too_many_requests().message())
}

/// Returns the error for a response that exceeds the memory budget. The request has already run,
/// so the code must not suggest that it had no effect.
pub(crate) fn response_dropped() -> Status {
    Status::unavailable(
        "the member is overloaded and dropped the response; a write may have been applied, so \
         retry it only within its session",
    )
}

/// Returns the error for a request body that arrives too slowly.
pub(crate) fn too_slow(received: usize) -> Status {
    Status::deadline_exceeded(format!(
        "the request did not arrive in time ({received} bytes received); avoid long pauses"
    ))
}

/// Returns the error for an unsupported service.
pub(crate) fn no_service(service: &str) -> Status {
    Status::unimplemented(format!(
        "unknown service {service}: quorate does not support it; see docs/using/api.md"
    ))
}

/// Returns the error for an unsupported method. `path` has the form `/service/method`.
pub(crate) fn no_method(path: &str) -> Status {
    let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    Status::unimplemented(format!(
        "unknown method {method} for service {service}; see docs/using/api.md for the supported \
         calls"
    ))
}

/// Returns the error for an oversized request.
pub(crate) fn too_large() -> Status {
    Status::invalid_argument("etcdserver: request is too large")
}

/// Returns etcd's error if `status` is tonic's error for an oversized message.
pub(crate) fn of_oversized(status: &Status) -> Option<Status> {
    let rest = status.message().strip_prefix("Error, decoded message length too large: found ")?;
    let (bytes, limit) = rest.strip_suffix(" bytes")?.split_once(" bytes, the limit is: ")?;
    Some(message_too_large(bytes, limit))
}

/// Returns the error for a message that is too large to be decoded.
pub(crate) fn message_too_large(bytes: impl Display, limit: impl Display) -> Status {
    Status::resource_exhausted(format!(
        "grpc: received message larger than max ({bytes} vs. {limit})"
    ))
}

/// Returns the error for a request that requires a known leader.
pub(crate) fn no_leader() -> Status {
    Status::unavailable("etcdserver: no leader")
}

/// Returns the error for a reply whose type does not match its command, which indicates a bug.
pub(crate) fn mismatch() -> Status {
    Status::internal("the reply type does not match the request; please report this bug")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd accepts these versions, so the differential test cannot compare them.
    #[test]
    fn a_valid_downgrade_is_rejected_with_the_way_back() {
        for version in ["3.6", "3.6.2", "3.6.0-rc.1"] {
            let status = of_downgrade(version);
            assert_eq!(status.code(), Code::FailedPrecondition, "{version}");
            assert!(status.message().contains("etcdctl snapshot save"), "{status}");
        }
    }
}
