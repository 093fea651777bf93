//! Finds members, their names and their addresses in the member list.

use quorate_client::Endpoint;
use quorate_client::message::Member;

use crate::cli::failure::Failure;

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

/// Returns the client addresses of one member, and skips the URLs that are invalid.
pub(super) fn valid_endpoints(member: &Member) -> impl Iterator<Item = Endpoint> {
    member.client_ur_ls.iter().filter_map(|url| url.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str) -> Member {
        Member { id, name: name.to_owned(), ..Member::default() }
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
