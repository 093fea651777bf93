//! `move-leader`: transfers leadership to another member.
//!
//! Any of the endpoints forwards the request to the leader. etcd does not, so the command then
//! searches the advertised URLs for the leader.

use std::time::Duration;

use clap::Args;
use humantime::format_duration;
use quorate_client::message::Member;
use quorate_client::{Error, ErrorKind, LeaderMoved, MemberListOptions, MoveLeaderOptions};
use quorate_config::duration;

use super::lookup::{find, name};
use crate::cli::failure::Failure;
use crate::cli::output::Outcome;
use crate::cli::session::Session;
use crate::cli::survey::statuses::{State, Statuses, fetch_statuses};

const EXAMPLES: &str = "\
Examples:
  quorate move-leader n2
  quorate move-leader 8e9e05c52164694d

  Before shutting down n1; does nothing if n1 is not the leader:
    quorate move-leader --from n1

  Keep the leadership at n2 for two hours, although others have a higher --leader-priority:
    quorate move-leader n2 --suspend-priorities 2h

Requests are delayed briefly during the transfer, but not lost. Any member can be the endpoint.
`quorate member list` shows the names and ids of the members.";

/// Transfer leadership to another member
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct MoveLeader {
    /// The next leader: a member's name, its peer URL, or its id in hexadecimal
    #[arg(value_name = "MEMBER", required_unless_present = "from")]
    target: Option<String>,

    /// Transfer only if this member is the leader; the target defaults to an up-to-date voter
    #[arg(long, value_name = "MEMBER")]
    from: Option<String>,

    /// Time for which leader priorities do not move the leadership again; 0 ends an earlier
    /// suspension [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = parse_suspension)]
    suspend_priorities: Option<Duration>,
}

impl MoveLeader {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let lines = self.transfer(session).await?;
        session.print(&Outcome::new(None, lines))
    }

    /// Transfers leadership if that is necessary, and returns the lines that describe the result.
    async fn transfer(&self, session: &Session) -> Result<Vec<String>, Failure> {
        // A stale member list is good enough, because the leader validates the target.
        let options = MemberListOptions::new().serializable();
        let members = session.client.member_list(options).await?.members;
        let to = self.target.as_deref().map(|target| find(&members, target)).transpose()?;
        let only_from = self.from.as_deref().map(|from| find(&members, from)).transpose()?;

        let statuses = fetch_statuses(session, session.client.endpoints().cloned().collect()).await;
        let contact = find_contact(&statuses)?;
        let from = contact.status.leader;
        if only_from.is_some_and(|only_from| only_from != from) {
            return Ok(vec!["The member is not the leader: nothing to do".to_owned()]);
        }

        // A script that runs before each shutdown must also succeed with a single voter.
        let voters = members.iter().filter(|member| !member.is_learner).count();
        if to.is_none() && voters <= 1 {
            return Ok(vec!["There is no other voter: nothing to do".to_owned()]);
        }

        let request = Transfer { from, to, suspension: self.suspend_priorities };
        let moved = match session.client.move_leader(&contact.endpoint, request.options()).await {
            Err(error) if needs_the_leader(&error, request) => {
                move_at_leader(session, &members, request).await?
            }
            result => result?,
        };

        Ok(describe_move(&members, from, moved))
    }
}

/// One request for a transfer.
#[derive(Clone, Copy)]
struct Transfer {
    from: u64,
    /// With `None`, the leader chooses its successor.
    to: Option<u64>,
    suspension: Option<Duration>,
}

impl Transfer {
    fn options(self) -> MoveLeaderOptions {
        MoveLeaderOptions::new().leader(self.from).target(self.to).suspension(self.suspension)
    }
}

fn parse_suspension(text: &str) -> Result<Duration, String> {
    if matches!(text, "0" | "0s") { Ok(Duration::ZERO) } else { duration::parse_with_unit(text) }
}

/// Returns the endpoint that knows the newest leader. The leader itself is preferred.
fn find_contact(statuses: &Statuses) -> Result<&State, Failure> {
    let contact = statuses
        .states
        .iter()
        .filter(|state| state.status.leader != 0)
        .max_by_key(|state| (state.status.raft_term, state.is_leader()));
    if let Some(contact) = contact {
        return Ok(contact);
    }

    match statuses.errors.first() {
        Some(error) if statuses.states.is_empty() => Err(error.clone().into()),
        Some(_) | None => Err(Failure::new("no endpoint knows a leader; run `quorate doctor`")),
    }
}

/// Returns whether the server may be one that neither forwards a request nor chooses its target.
fn needs_the_leader(error: &Error, request: Transfer) -> bool {
    let kind = error.kind();
    kind == Some(ErrorKind::NotLeader)
        || (kind == Some(ErrorKind::InvalidTransferee) && request.to.is_none())
}

/// Sends a request with a target to the leader itself, which may not be among the endpoints.
async fn move_at_leader(
    session: &Session,
    members: &[Member],
    request: Transfer,
) -> Result<LeaderMoved, Failure> {
    let advertised = members.iter().flat_map(|member| &member.client_ur_ls);
    let mut endpoints: Vec<_> = session.client.endpoints().cloned().collect();
    endpoints.extend(advertised.filter_map(|url| url.parse().ok()));
    let states = fetch_statuses(session, endpoints).await.states;

    let Some(leader) = states.iter().find(|state| state.id() == request.from) else {
        return Err(Failure::new(format!(
            "{} no longer leads, or the endpoint cannot forward the request to it; retry, or pass \
             the leader's address with --endpoints",
            name(members, request.from)
        )));
    };
    let Some(to) = request.to.or_else(|| most_up_to_date(members, &states, request.from)) else {
        return Err(Failure::new("this client reaches no other voter; name the next leader"));
    };

    let request = Transfer { to: Some(to), ..request };
    Ok(session.client.move_leader(&leader.endpoint, request.options()).await?)
}

fn describe_move(members: &[Member], from: u64, moved: LeaderMoved) -> Vec<String> {
    let new_name = name(members, moved.leader);
    let result = if from == moved.leader {
        format!("{new_name} is already the leader")
    } else {
        format!("Leadership transferred from {} to {new_name}", name(members, from))
    };

    let priorities = moved.suspension.map(|suspension| {
        if suspension.is_zero() {
            "Leader priorities are in effect".to_owned()
        } else {
            format!("Leader priorities are suspended for {}", format_duration(suspension))
        }
    });
    [result].into_iter().chain(priorities).collect()
}

/// Returns the responding voter with the highest applied index, excluding the leader. This voter
/// needs the least time to catch up.
fn most_up_to_date(members: &[Member], states: &[State], leader: u64) -> Option<u64> {
    let is_voter = |id| members.iter().any(|member| member.id == id && !member.is_learner);

    states
        .iter()
        .filter(|state| state.id() != leader && is_voter(state.id()))
        .max_by_key(|state| state.status.raft_applied_index)
        .map(State::id)
}

#[cfg(test)]
mod tests {
    use quorate_client::message::StatusResponse;

    use super::*;

    fn member(id: u64, name: &str) -> Member {
        Member { id, name: name.to_owned(), ..Member::default() }
    }

    fn state(id: u64, leader: u64, applied: u64) -> State {
        let header =
            quorate_client::message::ResponseHeader { member_id: id, ..Default::default() };
        let status = StatusResponse {
            header: Some(header),
            leader,
            raft_applied_index: applied,
            ..StatusResponse::default()
        };
        State { endpoint: format!("127.0.0.1:{id}").parse().unwrap(), status }
    }

    #[test]
    fn the_default_target_is_the_most_up_to_date_voter() {
        let learner = Member { is_learner: true, ..member(4, "n4") };
        let members = [member(1, "n1"), member(2, "n2"), member(3, "n3"), learner];
        let states = [state(1, 1, 9), state(2, 1, 5), state(3, 1, 7), state(4, 1, 9)];

        assert_eq!(states.each_ref().map(State::is_leader), [true, false, false, false]);
        assert_eq!(most_up_to_date(&members, &states, 1), Some(3));
        assert_eq!(most_up_to_date(&members, &states[..1], 1), None);
    }
}
