//! The operator's transfer of the leadership, which also suspends the leader priorities.
//!
//! As in etcd, only the leader accepts etcd's call. If a client names the leader, any member
//! forwards the call to it. The member that receives the call checks the caller's permission.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use quorate_auth::Access;
use quorate_node::LeadershipTransferError::{self, NotElected, Rejected, Stopped};
use quorate_node::TransferError;
use quorate_node::internal::NodeId;
use quorate_proto::ErrorKind;

use crate::common::Error;
use crate::member::{Call, LocalMember};

/// The prefix of a forwarded call. The target and the suspension in milliseconds follow.
pub(crate) const MOVE_LEADER_CALL: &[u8] = b"\0move leader";

/// The suspension of the priorities if the client states none.
const SUSPENSION: Duration = Duration::from_mins(10);

/// The longest suspension.
const SUSPENSION_MAX: Duration = Duration::from_hours(366 * 24);

/// The target with which a client that names the leader leaves the choice to that leader.
const ANY_TARGET: u64 = 0;

/// A request to transfer the leadership.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Move {
    /// The present leader. etcd's clients do not name it.
    pub(crate) from: Option<u64>,
    pub(crate) to: u64,
    pub(crate) suspension: Option<Duration>,
}

/// The result of a transfer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moved {
    pub(crate) leader: u64,
    /// The suspension, if any member has a priority.
    pub(crate) suspension: Option<Duration>,
}

/// The leader's answer to a request.
#[derive(Debug, PartialEq, Eq)]
struct Answer {
    elected: Result<u64, LeadershipTransferError>,
    has_priorities: bool,
}

/// Transfers the leadership, and responds once the target leads.
pub(crate) async fn move_leader(call: &Call, request: Move) -> Result<Moved, Error> {
    call.authorize(Access::Admin).await?;
    let member = &call.member;

    let suspension = request.suspension.unwrap_or(SUSPENSION);
    if SUSPENSION_MAX < suspension {
        let text = "the suspension of the priorities is too long; use at most a year";
        return Err(Error::Invalid(text.to_owned()));
    }

    let is_any_target = request.from.is_some() && request.to == ANY_TARGET;
    let to = (!is_any_target).then_some(request.to);
    let answer = match request.from.filter(|from| *from != member.identity.id) {
        Some(leader) => member.in_time(forward(member, leader, request.to, suspension)).await??,
        None => member.in_time(transfer(member, to, suspension)).await?,
    };

    let leader = answer.elected.map_err(of_transfer)?;
    Ok(Moved { leader, suspension: answer.has_priorities.then_some(suspension) })
}

/// Answers [`MOVE_LEADER_CALL`], whose prefix is removed.
pub(crate) async fn answer_peer(member: &LocalMember, mut request: &[u8]) -> Option<Bytes> {
    let to = request.try_get_u64().ok()?;
    let suspension = Duration::from_millis(request.try_get_u64().ok()?);
    if !request.is_empty() || SUSPENSION_MAX < suspension {
        return None;
    }

    transfer(member, (to != ANY_TARGET).then_some(to), suspension).await.encode()
}

async fn transfer(member: &LocalMember, to: Option<u64>, suspension: Duration) -> Answer {
    let elected = member.node.move_leadership(to, suspension).await;
    Answer { elected, has_priorities: member.node.has_leader_priorities() }
}

async fn forward(
    member: &LocalMember,
    leader: u64,
    to: u64,
    suspension: Duration,
) -> Result<Answer, Error> {
    let mut request = MOVE_LEADER_CALL.to_vec();
    request.put_u64(to);
    request.put_u64(u64::try_from(suspension.as_millis()).unwrap_or(u64::MAX));

    let failed = |cause: &str| {
        let name = member.data.names.of(NodeId::new(leader));
        Error::Unavailable(format!(
            "quorate: the leader {name} has not answered the forwarded request ({cause}); check \
             which member leads, and retry"
        ))
    };
    let reply = member.node.call(leader, Bytes::from(request)).await;
    let reply = reply.map_err(|error| failed(&error.to_string()))?;
    Answer::decode(&reply).ok_or_else(|| failed("its answer is invalid"))
}

impl Answer {
    /// Returns a code, a member's id and the flag. The codes are never reused. A leader that has
    /// stopped gives no answer, because its error would seem to describe the forwarding member.
    fn encode(&self) -> Option<Bytes> {
        let (code, member) = match self.elected {
            Ok(leader) => (0, leader),
            Err(Rejected(TransferError::NotLeader { .. })) => (1, 0),
            Err(Rejected(TransferError::NotAVoter)) => (2, 0),
            Err(Rejected(TransferError::Impaired)) => (3, 0),
            Err(Rejected(TransferError::NoSuccessor)) => (4, 0),
            Err(Rejected(TransferError::InProgress { to })) => (5, to),
            Err(NotElected { to }) => (6, to),
            Err(_) => return None,
        };

        let mut bytes = vec![code];
        bytes.put_u64(member);
        bytes.put_u8(self.has_priorities.into());
        Some(bytes.into())
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let code = bytes.try_get_u8().ok()?;
        let member = bytes.try_get_u64().ok()?;
        let has_priorities = bytes.try_get_u8().ok()? != 0;

        let elected = match code {
            0 => Ok(member),
            1 => Err(Rejected(TransferError::NotLeader { leader: None })),
            2 => Err(Rejected(TransferError::NotAVoter)),
            3 => Err(Rejected(TransferError::Impaired)),
            4 => Err(Rejected(TransferError::NoSuccessor)),
            5 => Err(Rejected(TransferError::InProgress { to: member })),
            6 => Err(NotElected { to: member }),
            7.. => return None,
        };
        bytes.is_empty().then_some(Self { elected, has_priorities })
    }
}

/// Returns etcd's error for a failed transfer. etcd has none for the conflicts.
fn of_transfer(error: LeadershipTransferError) -> Error {
    match error {
        Rejected(TransferError::NotLeader { .. }) => Error::Kind(ErrorKind::NotLeader),
        Rejected(TransferError::NotAVoter) => Error::Kind(ErrorKind::InvalidTransferee),
        Rejected(TransferError::Impaired | TransferError::NoSuccessor) => {
            Error::Conflict(format!("quorate: {error}"))
        }
        Rejected(TransferError::InProgress { .. }) => Error::Unavailable(error.to_string()),
        NotElected { .. } => Error::Kind(ErrorKind::TransferTimedOut),
        Stopped => Error::Stopped,
        Rejected(_) | _ => Error::Unavailable(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_answer_survives_the_forwarding() {
        for elected in [
            Ok(7),
            Err(Rejected(TransferError::NotLeader { leader: None })),
            Err(Rejected(TransferError::NotAVoter)),
            Err(Rejected(TransferError::Impaired)),
            Err(Rejected(TransferError::NoSuccessor)),
            Err(Rejected(TransferError::InProgress { to: 7 })),
            Err(NotElected { to: 7 }),
        ] {
            let answer = Answer { has_priorities: elected.is_ok(), elected };
            let bytes = answer.encode().unwrap();

            assert_eq!(Answer::decode(&bytes), Some(answer));
            assert_eq!(Answer::decode(&bytes[..bytes.len() - 1]), None);
        }
    }
}
