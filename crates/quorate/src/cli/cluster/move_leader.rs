//! `move-leader`: transfers leadership to another member.
//!
//! Only the leader accepts the request, and it may not be one of the endpoints. The command
//! therefore first searches all members for the leader.

use clap::Args;
use quorate_client::MemberListOptions;
use quorate_client::message::Member;

use super::status::{State, Statuses, endpoints_of, fetch_statuses};
use crate::cli::Session;
use crate::cli::failure::Failure;
use crate::cli::output::Outcome;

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
}

impl MoveLeader {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let line = self.transfer(session).await?;
        session.print(&Outcome::new(None, [line]))
    }

    /// Transfers leadership if that is necessary, and returns a line that describes the result.
    async fn transfer(&self, session: &Session) -> Result<String, Failure> {
        // A stale member list is good enough, because the leader validates the target.
        let options = MemberListOptions::new().serializable();
        let members = session.client.member_list(options).await?.members;
        let target = self.target.as_deref().map(|target| find(&members, target)).transpose()?;
        let only_from = self.from.as_deref().map(|from| find(&members, from)).transpose()?;

        // The request must go to the leader, which may not be among the given endpoints.
        let mut endpoints: Vec<_> = session.client.endpoints().cloned().collect();
        endpoints.extend(endpoints_of(&members)?);
        let statuses = fetch_statuses(session, endpoints).await;
        let leader = find_leader(&statuses)?;

        let from = leader.id();
        if only_from.is_some_and(|only_from| only_from != from) {
            return Ok("The member is not the leader: nothing to do".to_owned());
        }

        let Some(to) = target.or_else(|| most_up_to_date(&members, &statuses.states, from)) else {
            // A script that runs before each shutdown must also succeed with a single voter.
            let voters = members.iter().filter(|member| !member.is_learner).count();
            if voters <= 1 {
                return Ok("There is no other voter: nothing to do".to_owned());
            }
            return Err(Failure::new(
                "no other voter is reachable; see `quorate status --cluster`",
            ));
        };

        let old_name = name(&members, from);
        let new_name = name(&members, to);
        if from == to {
            return Ok(format!("{new_name} is already the leader"));
        }

        session.client.move_leader(&leader.endpoint, to).await?;
        Ok(format!("Leadership transferred from {old_name} to {new_name}"))
    }
}

/// Returns the first endpoint that reports itself as the leader.
fn find_leader(statuses: &Statuses) -> Result<&State, Failure> {
    let leader = statuses.states.iter().find(|state| state.is_leader());

    leader.ok_or_else(|| {
        Failure::new(format!(
            "no leader found among {} endpoints; check `quorate status --cluster`, and pass the \
             leader's address with --endpoints",
            statuses.states.len() + statuses.errors.len()
        ))
    })
}

/// Returns the name of a member, or else its id. A member has no name before its first start.
pub(super) fn name(members: &[Member], id: u64) -> String {
    match members.iter().find(|member| member.id == id && !member.name.is_empty()) {
        Some(member) => member.name.clone(),
        None => format!("{id:x}"),
    }
}

/// Returns the id of the member that matches `target` by name, peer URL or id, in that order.
pub(super) fn find(members: &[Member], target: &str) -> Result<u64, Failure> {
    let url = target.trim_end_matches('/');
    let id = u64::from_str_radix(target, 16).ok();

    // A member has no name before its first start, so an empty target must not match by name.
    let by_name = members.iter().find(|member| !target.is_empty() && member.name == target);
    let by_url = members.iter().find(|member| member.peer_ur_ls.iter().any(|own| own == url));
    let by_id = members.iter().find(|member| Some(member.id) == id);
    if let Some(member) = by_name.or(by_url).or(by_id) {
        return Ok(member.id);
    }

    let known = members.iter().map(describe).collect::<Vec<_>>().join(", ");
    Err(Failure::new(format!("there is no member '{target}'; the members are {known}")))
}

/// Describes a member by the values with which [`find`] would match it.
fn describe(member: &Member) -> String {
    if member.name.is_empty() {
        format!("{:x} at {} (not started)", member.id, member.peer_ur_ls.join(","))
    } else {
        format!("{} ({:x})", member.name, member.id)
    }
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
