//! The operations on the membership. Any member accepts changes, and its node forwards them to the
//! leader. As in etcd, the responses carry no revision.
//!
//! A new voter starts as a learner and is promoted automatically once it has caught up. Until then
//! it cannot delay commits. Clients never see that stage: the member is listed as a voter that has
//! not started, and it serves only once it votes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use quorate_auth::Access;
use quorate_backup::initial_cluster::check_url;
use quorate_net::{Address, Url};
use quorate_node::internal::{Change, NodeId, random_bytes};
use quorate_node::{ChangeError, ChangeErrorKind, Upgrade};
use quorate_proto::ErrorKind;
use quorate_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use quorate_proto::v1::{FinalizeRequest, FinalizeResponse};
use quorate_raft::VOTERS_MAX;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::common::{Error, hex_id};
use crate::events::{Circumstance, EventKind, Observation};
use crate::member::auth::audit;
use crate::member::{Call, LocalMember};
use crate::requests::slow::Part;

/// The pause before a change is checked again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The length of the longest name that the events record for an added member.
const NAME_BYTES_MAX: usize = 255;

/// Adds a member with a new id, and returns it together with all members. `name` may be empty.
pub(crate) async fn add(
    call: &Call,
    name: &str,
    request: MemberAddRequest,
) -> Result<MemberAddResponse, Error> {
    let urls = peer_urls(request.peer_ur_ls)?;
    // The id 0 is reserved.
    let id = NodeId::new(u64::from_le_bytes(random_bytes()).max(1));
    let promote = !request.is_learner;

    let members = change(call, id, Change::Add { id, urls, promote }).await?;

    // Only the events get the name, because etcd's clients take a listed name as proof of a start.
    if (1..=NAME_BYTES_MAX).contains(&name.len()) {
        let event = Observation::new(EventKind::Member, Some(&hex_id(id.value())), name);
        call.member.record(event.with(Circumstance::Naming));
    }

    let added = members.iter().find(|listed| listed.id == id.value()).cloned();
    Ok(MemberAddResponse { header: Some(call.member.header(0)), member: added, members })
}

pub(crate) async fn remove(
    call: &Call,
    request: MemberRemoveRequest,
) -> Result<MemberRemoveResponse, Error> {
    let id = NodeId::new(request.id);

    // The member is ready again if the caller leaves, or if the removal is refused.
    let _notice = announce_own_removal(call, id).await?;

    let members = change(call, id, Change::Remove { id }).await?;
    Ok(MemberRemoveResponse { header: Some(call.member.header(0)), members })
}

/// If `id` is this member, gives load balancers the time of `--removal-delay` to route its clients
/// elsewhere. `/readyz` fails until the result is dropped.
async fn announce_own_removal(
    call: &Call,
    id: NodeId,
) -> Result<Option<watch::Receiver<()>>, Error> {
    let delay = call.member.settings.removal_delay;
    if id.value() != call.member.identity.id || delay.is_zero() {
        return Ok(None);
    }

    call.await_permissions().await?;
    call.authorize_read(Access::Admin).await?;

    tracing::info!("this member fails /readyz, and removes itself in {delay:?}");
    let notice = call.member.lifecycle.own_removals.subscribe();
    sleep(delay).await;
    Ok(Some(notice))
}

/// Replaces the peer URLs of a member.
pub(crate) async fn update(
    call: &Call,
    request: MemberUpdateRequest,
) -> Result<MemberUpdateResponse, Error> {
    let id = NodeId::new(request.id);
    let urls = peer_urls(request.peer_ur_ls)?;

    let members = change(call, id, Change::Update { id, urls }).await?;
    Ok(MemberUpdateResponse { header: Some(call.member.header(0)), members })
}

/// Makes a learner a voter.
pub(crate) async fn promote(
    call: &Call,
    request: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, Error> {
    let id = NodeId::new(request.id);
    let members = change(call, id, Change::Promote { id }).await?;
    Ok(MemberPromoteResponse { header: Some(call.member.header(0)), members })
}

pub(crate) async fn list(
    call: &Call,
    request: MemberListRequest,
) -> Result<MemberListResponse, Error> {
    if request.linearizable {
        call.linearize().await?;
    }

    let members = call.member.members().await?;
    call.authorize_read(Access::AnyUser).await?;

    Ok(MemberListResponse { header: Some(call.member.header(0)), members })
}

/// Raises the cluster version to the highest one that all members support.
pub(crate) async fn finalize_upgrade(
    call: &Call,
    _: FinalizeRequest,
) -> Result<FinalizeResponse, Error> {
    let previous_version = cluster_version(call).await?;
    commit(call, Change::FinalizeUpgrade).await?;
    let cluster_version = cluster_version(call).await?;

    Ok(FinalizeResponse { cluster_version, previous_version })
}

/// Returns the cluster version after a linearizable read.
async fn cluster_version(call: &Call) -> Result<String, Error> {
    call.linearize().await?;
    Ok(call.member.node.status().cluster_version.to_string())
}

/// Describes a pending upgrade, with the operator's next step.
pub(crate) fn describe_upgrade(member: &LocalMember) -> Option<String> {
    let progress = match member.node.upgrade() {
        Upgrade::None => return None,
        Upgrade::Waiting { target, members } => {
            let names: Vec<_> =
                members.iter().map(|id| member.data.names.of(NodeId::new(*id))).collect();
            format!("The upgrade to {target} waits for {}", names.join(", "))
        }
        Upgrade::Ready { target, delay: None } => {
            format!("The upgrade to {target} waits for 'quorate upgrade finalize'")
        }
        Upgrade::Ready { target, delay: Some(delay) } => {
            let minutes = delay.as_secs().div_ceil(60);
            let time = format!("{}h{}m", minutes / 60, minutes % 60);
            format!(
                "The upgrade to {target} will be finalized in {time}, or by 'quorate upgrade \
                 finalize'"
            )
        }
    };

    Some(format!("{progress}. A rollback is still possible."))
}

/// Changes the membership, and returns the members once the change is complete.
async fn change(call: &Call, id: NodeId, change: Change) -> Result<Vec<Member>, Error> {
    audit::record_target(&call.caller, "member", &hex_id(id.value()));
    commit(call, change).await?;
    call.member.members().await
}

/// Checks a change, and waits until it is complete.
async fn commit(call: &Call, change: Change) -> Result<(), Error> {
    // The change does not pass the state machine, so this check needs the current state.
    call.await_permissions().await?;
    call.authorize_read(Access::Admin).await?;

    let span = call.measurements.span(Part::Log);
    check_change(&call.member, &change).await?;
    let result = call.member.in_time(call.member.node.change(change.clone())).await?;
    drop(span);

    let is_removal = matches!(change, Change::Remove { .. });
    result.map_err(|error| of_change(&error, is_removal))
}

/// Applies the server's own rules for an addition or a promotion. The node checks all others.
async fn check_change(member: &LocalMember, change: &Change) -> Result<(), Error> {
    match change {
        Change::Add { urls, promote, .. } => {
            check_reachable(member, urls).await?;
            if *promote {
                check_voter_limit(member).await?;
            }
            if member.settings.strict_reconfig_check {
                check_larger_quorum(member).await?;
            }
        }
        Change::Promote { id } => {
            // Clients already see a member that awaits its automatic promotion as a voter.
            if member.awaits_promotion(id.value()).await {
                return Err(Error::Kind(ErrorKind::NotALearner));
            }
        }
        Change::Remove { .. }
        | Change::Update { .. }
        | Change::Set { .. }
        | Change::FinalizeUpgrade => {}
    }

    Ok(())
}

/// Fails if this member is the only one, and a new member at `new_urls` could not reach it.
async fn check_reachable(member: &LocalMember, new_urls: &[String]) -> Result<(), Error> {
    let name = &member.identity.name;

    if member.node.has_closed_listeners() {
        return Err(Error::Conflict(format!(
            "quorate: {name} has no peer port, because it started alone and without peer URLs. \
             Restart it with --listen-peer-urls and --initial-advertise-peer-urls. Then pass the \
             advertised URLs to 'quorate member update {name} --peer-urls'"
        )));
    }

    // A restart does not change the URLs in the membership, so they can still be the default.
    let members = member.members().await?;
    let advertised = &member.settings.advertise_peer_urls;
    if let [only] = &members[..]
        && are_local(&only.peer_ur_ls)
        && !are_local(advertised)
        && !are_local(new_urls)
    {
        return Err(Error::Conflict(format!(
            "quorate: the cluster lists {name} at {}, which other hosts cannot reach; first run \
             'quorate member update {name} --peer-urls {}'",
            only.peer_ur_ls.join(","),
            advertised.join(","),
        )));
    }

    Ok(())
}

/// Returns whether each of `urls` leads a caller to its own host.
fn are_local(urls: &[String]) -> bool {
    urls.iter().filter_map(|url| Url::parse(url).ok()).all(|url| {
        match (url.address, url.host().parse::<IpAddr>()) {
            (Address::Unix(_), _) => true,
            (Address::Tcp(..), Ok(address)) => address.is_loopback() || address.is_unspecified(),
            (Address::Tcp(..), Err(_)) => url.host() == "localhost",
        }
    })
}

/// Fails if the cluster has [`VOTERS_MAX`] voters. Another would wait for its promotion forever.
async fn check_voter_limit(member: &LocalMember) -> Result<(), Error> {
    let members = member.members().await?;
    let voters = members.iter().filter(|listed| !listed.is_learner).count();

    if voters >= VOTERS_MAX {
        let text = format!("quorate: the cluster already has {VOTERS_MAX} voters; add a learner");
        return Err(Error::Conflict(text));
    }
    Ok(())
}

/// Checks, as etcd does, that the connected voters would be a quorum with one more voter. A single
/// voter may always grow.
async fn check_larger_quorum(member: &LocalMember) -> Result<(), Error> {
    // Voters that have just started get an election timeout to connect.
    let deadline = Instant::now() + member.settings.election_timeout;

    loop {
        let voter_ids = member.node.membership().await?.incoming;
        let voters = voter_ids.len();
        let connected = count_connected(member, &voter_ids);

        let is_larger_quorum = 2 * connected > voters + 1;
        if voters == 1 || is_larger_quorum {
            return Ok(());
        }

        if Instant::now() >= deadline {
            tracing::warn!(
                "refused to add a member: only {connected} of {voters} voters are connected; \
                 remove the failed member first, or set --strict-reconfig-check=false"
            );
            return Err(Error::Kind(ErrorKind::Unhealthy));
        }

        sleep(RETRY_PAUSE).await;
    }
}

/// Counts the members among `ids` to which this member is connected, including itself.
fn count_connected(member: &LocalMember, ids: &BTreeSet<NodeId>) -> usize {
    let peers = member.node.peer_metrics();
    let is_connected =
        |id: u64| peers.iter().any(|peer| peer.is_connected && peer.id.value() == id);

    ids.iter().filter(|id| id.value() == member.identity.id || is_connected(id.value())).count()
}

/// Returns etcd's error for a rejected change.
fn of_change(error: &ChangeError, is_removal: bool) -> Error {
    match error.kind {
        ChangeErrorKind::NotFound => Error::Kind(ErrorKind::MemberNotFound),
        ChangeErrorKind::Exists | ChangeErrorKind::WasRemoved => {
            Error::Kind(ErrorKind::MemberExists)
        }
        ChangeErrorKind::AddressTaken => Error::Kind(ErrorKind::PeerUrlExists),
        ChangeErrorKind::NotALearner => Error::Kind(ErrorKind::NotALearner),
        ChangeErrorKind::NotReady => Error::Kind(ErrorKind::LearnerNotReady),
        ChangeErrorKind::Unreachable => Error::Kind(ErrorKind::Unhealthy),
        ChangeErrorKind::TooMany => Error::Kind(ErrorKind::TooManyLearners),
        // The request would remove the last member.
        ChangeErrorKind::Invalid if is_removal => Error::Kind(ErrorKind::NotEnoughStarted),
        ChangeErrorKind::Invalid => Error::Kind(ErrorKind::InvalidMemberUrls),
        ChangeErrorKind::NotUpgraded => {
            Error::Conflict(format!("quorate: {error}. 'quorate status' names all such members"))
        }
        ChangeErrorKind::DiskFull => Error::DiskFull,
        ChangeErrorKind::Outdated | ChangeErrorKind::NotLeader | ChangeErrorKind::Unknown => {
            Error::TimedOut
        }
        ChangeErrorKind::Stopped => Error::Stopped,
        _ => Error::TimedOut,
    }
}

/// Validates, sorts and deduplicates a member's peer URLs.
fn peer_urls(urls: Vec<String>) -> Result<Vec<String>, Error> {
    let mut urls: Vec<_> = urls.iter().map(|url| url.trim_end_matches('/').to_owned()).collect();
    urls.sort();
    urls.dedup();

    if urls.is_empty() || urls.iter().any(|url| check_url(url).is_err()) {
        return Err(Error::Kind(ErrorKind::InvalidMemberUrls));
    }
    Ok(urls)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_url_of_another_host_makes_a_member_reachable() {
        let local = ["http://localhost:1", "https://0.0.0.0:1", "http://[::1]:1", "unix:peer"];
        let local = local.map(str::to_owned);
        assert!(are_local(&local));

        for other in ["http://n1:1", "https://10.0.0.1:1"] {
            assert!(!are_local(&[&local[..], &[other.to_owned()]].concat()), "{other}");
        }
    }

    #[test]
    fn urls_are_sorted_deduplicated_and_validated() {
        let urls = |urls: &[&str]| peer_urls(urls.iter().map(|&url| url.to_owned()).collect());

        let kept = urls(&["http://h:2/", "http://h:1", "http://h:2"]).unwrap();
        assert_eq!(kept, ["http://h:1", "http://h:2"]);

        for bad in [&[][..], &["h:1"], &["http://h:1", "http://h"]] {
            let error = urls(bad).unwrap_err();
            assert_eq!(error.to_string(), "etcdserver: given member URLs are invalid");
        }
    }
}
