//! `move-leader`: transfers leadership to another member.
//!
//! Only the leader accepts the request, and it may not be one of the endpoints. The command
//! therefore first searches all members for the leader.

use clap::Args;
use quorate_client::message::{Member, StatusResponse};
use quorate_client::{Endpoint, MemberListOptions};
use serde::Serialize;

use super::status::{endpoints_of, fetch_statuses};
use crate::cli::Session;
use crate::cli::failure::Failure;
use crate::cli::options::ClientOptions;
use crate::cli::output::{Report, Style, Table, line};

const EXAMPLES: &str = "\
Examples:
  quorate move-leader n2
  quorate move-leader 8e9e05c52164694d

  Before shutting down n1; does nothing if n1 is not the leader:
    quorate move-leader --from n1

Requests are delayed briefly during the transfer, but not lost. `quorate member list` shows the
names and ids of the members.";

/// Transfer leadership to another member
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct MoveLeader {
    /// The next leader: a member's name, its peer URL, or its id in hexadecimal
    #[arg(value_name = "MEMBER", required_unless_present = "from")]
    target: Option<String>,

    /// Transfer only if this member is the leader; the target defaults to the most up-to-date voter
    #[arg(long, value_name = "MEMBER")]
    from: Option<String>,

    #[command(flatten)]
    pub(in crate::cli) options: ClientOptions,
}

impl MoveLeader {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        // A stale member list is good enough, because the leader validates the target.
        let options = MemberListOptions::new().serializable();
        let members = session.client.member_list(options).await?.members;
        let wanted = self.target.as_deref().map(|target| find(&members, target)).transpose()?;
        let only_from = self.from.as_deref().map(|from| find(&members, from)).transpose()?;
        let states = states(session, &members).await?;
        let (from, endpoint) = leader(&states)?;
        if only_from.is_some_and(|only_from| only_from != from) {
            return session.print(&Outcome::NotNeeded("The member is not the leader"));
        }
        let Some(to) = wanted.or_else(|| most_up_to_date(&members, &states, from)) else {
            let voters = members.iter().filter(|member| !member.is_learner).count();
            if voters <= 1 {
                return session.print(&Outcome::NotNeeded("There is no other voter"));
            }
            let reason = "no other voter is reachable; see `quorate status --cluster`";
            return Err(Failure::new(reason.to_owned()));
        };
        session.client.move_leader(endpoint, to).await?;
        session.print(&Outcome::Moved { from, to })
    }
}

/// Returns the id of the member that matches `target` by name, peer URL or id, in that order. A
/// member has no name before its first start.
pub(super) fn find(members: &[Member], target: &str) -> Result<u64, Failure> {
    let url = target.trim_end_matches('/');
    let by_name = members.iter().find(|member| !target.is_empty() && member.name == target);
    let by_url = || members.iter().find(|member| member.peer_ur_ls.iter().any(|own| own == url));
    if let Some(member) = by_name.or_else(by_url) {
        return Ok(member.id);
    }
    let id = u64::from_str_radix(target, 16).ok();
    let known = id.filter(|id| members.iter().any(|member| member.id == *id));
    known.ok_or_else(|| {
        let shown = |member: &Member| match member.name.as_str() {
            "" => format!("{:x} at {} (not started)", member.id, member.peer_ur_ls.join(",")),
            name => format!("{name} ({:x})", member.id),
        };
        let known = members.iter().map(shown).collect::<Vec<_>>().join(", ");
        Failure::new(format!("there is no member '{target}'; the members are {known}"))
    })
}

/// An endpoint and its status.
struct State {
    endpoint: Endpoint,
    /// `None` if the status request failed. Such an endpoint is never chosen.
    status: Option<StatusResponse>,
}

impl State {
    fn id(&self) -> u64 {
        let header = self.status.as_ref().and_then(|status| status.header.as_ref());
        header.map_or(0, |header| header.member_id)
    }
}

async fn states(session: &Session, members: &[Member]) -> Result<Vec<State>, Failure> {
    let mut endpoints: Vec<Endpoint> = session.client.endpoints().cloned().collect();
    endpoints.extend(endpoints_of(members)?);
    let answers = fetch_statuses(session, endpoints).await.into_iter();
    Ok(answers.map(|(endpoint, status)| State { endpoint, status: status.ok() }).collect())
}

/// Returns the id and endpoint of the leader.
fn leader(states: &[State]) -> Result<(u64, &Endpoint), Failure> {
    let leads = |state: &&State| {
        state.id() != 0 && state.status.as_ref().is_some_and(|status| status.leader == state.id())
    };
    let leader = states.iter().find(leads).map(|state| (state.id(), &state.endpoint));
    leader.ok_or_else(|| {
        Failure::new(format!(
            "no leader found among {} endpoints; check `quorate status --cluster`, and pass the \
             leader's address with --endpoints",
            states.len()
        ))
    })
}

/// Returns the responding voter with the highest applied index, excluding the leader. This voter
/// needs the least time to catch up.
fn most_up_to_date(members: &[Member], states: &[State], leader: u64) -> Option<u64> {
    let is_voter = |id| members.iter().any(|member| member.id == id && !member.is_learner);
    let others = states.iter().filter(|state| state.id() != leader && is_voter(state.id()));
    let applied = |state: &&State| state.status.as_ref().map(|status| status.raft_applied_index);
    others.max_by_key(applied).map(State::id)
}

/// The result of `move-leader`.
enum Outcome {
    Moved {
        from: u64,
        to: u64,
    },
    /// No transfer was needed, for this reason.
    NotNeeded(&'static str),
}

/// etcd's `MoveLeaderResponse`, which is empty.
#[derive(Serialize)]
pub(super) struct MovedJson {}

impl Report for Outcome {
    type Json = MovedJson;

    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        let text = match self {
            Self::Moved { from, to } => format!("Leadership transferred from {from:x} to {to:x}"),
            Self::NotNeeded(why) => format!("{why}: nothing to do"),
        };
        line(out, text.as_bytes(), Style::Plain);
    }

    fn json(&self, _: Style) -> MovedJson {
        MovedJson {}
    }

    fn table(&self, _: Style) -> Option<Table> {
        None
    }
}

#[cfg(test)]
mod tests {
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
        State { endpoint: format!("127.0.0.1:{id}").parse().unwrap(), status: Some(status) }
    }

    #[test]
    fn the_default_target_is_the_most_up_to_date_voter() {
        let learner = Member { is_learner: true, ..member(4, "n4") };
        let members = [member(1, "n1"), member(2, "n2"), member(3, "n3"), learner];
        let silent = State { endpoint: "127.0.0.1:9".parse().unwrap(), status: None };
        let states = [silent, state(1, 1, 9), state(2, 1, 5), state(3, 1, 7), state(4, 1, 9)];
        assert_eq!(leader(&states).map(|(id, _)| id).ok(), Some(1));
        assert_eq!(most_up_to_date(&members, &states, 1), Some(3));
        assert_eq!(most_up_to_date(&members, &states[..2], 1), None);
        assert!(leader(&states[2..]).is_err(), "the leader does not answer");
    }

    #[test]
    fn a_member_is_found_by_its_name_before_its_id() {
        let members = [member(0xa, "n1"), member(0xb, "a")];
        assert_eq!(find(&members, "n1").ok(), Some(0xa));
        assert_eq!(find(&members, "a").ok(), Some(0xb));
        assert_eq!(find(&members, "b").ok(), Some(0xb));
        let unknown = find(&members, "c").expect_err("the member does not exist").to_string();
        assert_eq!(unknown, "there is no member 'c'; the members are n1 (a), a (b)");
    }

    #[test]
    fn a_member_that_never_started_is_found_by_its_peer_url() {
        let new = Member { peer_ur_ls: vec!["http://h:2380".to_owned()], ..member(0xc, "") };
        let members = [member(0xa, "n1"), new];
        assert_eq!(find(&members, "http://h:2380/").ok(), Some(0xc));
        let unknown = find(&members, "").expect_err("an empty name matches no member").to_string();
        assert_eq!(
            unknown,
            "there is no member ''; the members are n1 (a), c at http://h:2380 (not started)"
        );
    }
}
