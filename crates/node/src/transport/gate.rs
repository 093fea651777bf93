//! The check that every call at the peer URL passes, before its body is read.
//!
//! A caller must be a member of this cluster, and its certificate must fit that member. Only the
//! member list and the survey are open to other peers, because a member needs them to join, to
//! confirm its removal, or to force a new cluster. etcd's `GET /members` is open to the same
//! certificates.
//!
//! The local log may lack the entry that added the caller. Before the gate rejects a caller, it
//! therefore requests the current member list from all members that it knows. If no list is
//! available and no member reports another leader, the caller may be the leader that this member
//! needs, or a candidate that needs this member's vote (thesis §4.1). The caller is then
//! *unconfirmed*: it may only lead and campaign, until a list becomes available.
//!
//! **Invariant.** A slow reply never admits a caller. Each running member must report its leader.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_net::RemoteAddress;
use quorate_raft::NodeId;
use quorate_replica::HistoryId;
use quorate_tls::Certificate;
use quorate_wire::Route;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{HeaderMap, Request, Response, StatusCode, Version};
use tonic::codegen::{BoxFuture, Service};
use tonic::metadata::MetadataMap;
use tonic::service::Routes;

use super::accept::{Caller, Rejections};
use super::certificates::{check_address, check_any_host, check_hosts, check_name, check_owner};
use super::event::{PeerEvent, SharedSink};
use super::{LocalIdentity, SharedPeers, Timeouts, identity, members, members_page};
use crate::ids::member_number;
use crate::membership::{PeerUrls, peer_urls};

pub(super) const PACKAGE: &str = "/quorate.peer.v2.";

/// The start of the paths that the members of etcd request from each other.
const ETCD_PREFIX: &str = "/raft";

/// The lifetime of a fetched member list. It bounds the load that unknown callers cause.
const LIST_AGE_MAX: Duration = Duration::from_millis(250);

/// The outcome of an attempt to fetch the current member list.
#[derive(Clone)]
enum Listing {
    /// A quorum has confirmed these members.
    Members(PeerUrls),
    /// No member provided a list.
    Unavailable {
        /// The leaders that the known members may have. [`NodeId::ZERO`] stands for any leader.
        leaders: BTreeSet<NodeId>,
    },
}

/// A listing, and the time at which its attempt ended.
struct Fetched {
    at: Instant,
    listing: Listing,
}

/// The identity that a caller claims. It fits this cluster, but may not be that of a member.
struct Claim {
    route: Route,
    /// The peer URLs that the caller advertised.
    urls: Vec<String>,
    /// True if the caller has the same founded history as this member.
    shares_history: bool,
}

/// The result of a successful check, which the gate attaches to the request.
#[derive(Clone)]
pub(super) struct Admitted {
    pub(super) route: Route,
    /// The peer URLs that the caller advertised.
    pub(super) urls: Vec<String>,
    /// True once the caller is known to be a member.
    pub(super) is_confirmed: Arc<AtomicBool>,
    caller: Arc<Caller>,
}

impl Admitted {
    pub(super) fn is_tls(&self) -> bool {
        self.caller.is_tls
    }
}

/// The checks of callers, with the state that all connections share.
pub(super) struct Gate {
    pub(super) local: LocalIdentity,
    pub(super) states: SharedPeers,
    pub(super) sink: SharedSink,
    pub(super) timeouts: Timeouts,
    /// True if a caller's address must match a host of its certificate.
    checks_address: bool,
    /// The last attempt to fetch the member list. The lock is held during an attempt.
    fetched: Mutex<Option<Fetched>>,
    rejections: Rejections,
}

impl Gate {
    pub(super) fn new(
        local: &LocalIdentity,
        states: &SharedPeers,
        sink: &SharedSink,
        checks_address: bool,
    ) -> Self {
        Self {
            local: local.clone(),
            states: states.clone(),
            sink: sink.clone(),
            timeouts: local.dialer.timeouts,
            checks_address,
            fetched: Mutex::new(None),
            rejections: Rejections::default(),
        }
    }

    /// Waits until the caller of an admitted stream turns out not to be a member, or is removed.
    /// The stream must then end.
    pub(super) async fn expelled(&self, admitted: &Admitted) {
        let Admitted { route, urls, is_confirmed, caller } = admitted;

        // An unconfirmed caller is checked again, until a member list confirms or rejects it.
        while !is_confirmed.load(Ordering::Relaxed) {
            sleep(LIST_AGE_MAX).await;
            match self.confirm(caller, route.from, urls).await {
                Ok(is_member) => is_confirmed.store(is_member, Ordering::Relaxed),
                Err(denial) => {
                    return self.rejections.log(Some(caller.address), &denial.to_string());
                }
            }
        }

        while !self.states.is_removed(route.from) {
            sleep(self.timeouts.list()).await;
        }

        // Keep the stream a little longer, because a removed leader needs it to transfer its
        // leadership.
        sleep(self.timeouts.list()).await;
    }

    /// Checks a call of `method`. Returns `None` if the method is also open to non-members.
    async fn admit(
        &self,
        method: &str,
        metadata: &MetadataMap,
        caller: &Arc<Caller>,
    ) -> Result<Option<Admitted>, Status> {
        // Check only the certificate for these methods. Their callers may be joining, removed or
        // about to force a new cluster, and then have no valid id.
        if matches!(method, "Members/List" | "Members/Survey") {
            let unknown_id = NodeId::ZERO;
            let urls = identity::advertised_urls(metadata, unknown_id);
            self.check_peer(caller, &urls).await.map_err(Status::permission_denied)?;
            return Ok(None);
        }

        let claim = self.check_identity(metadata, caller).await?;
        let is_confirmed = self.check_membership(&claim, caller).await?;
        let Claim { route, urls, .. } = claim;

        // Allow an unconfirmed caller only the Raft streams, which it needs to lead and to
        // campaign.
        if !is_confirmed && !method.starts_with("Raft/") {
            return Err(Status::permission_denied(Denial::NotAMember(route.from).to_string()));
        }

        // The limits of an unidentified connection end only after all checks have passed.
        caller.lift_limits();
        let is_confirmed = Arc::new(AtomicBool::new(is_confirmed));
        Ok(Some(Admitted { route, urls, is_confirmed, caller: caller.clone() }))
    }

    /// Checks the ids and the history in `metadata`. If an authenticated caller has other ids or
    /// another history, reports that to the driver, even if the call is rejected.
    async fn check_identity(
        &self,
        metadata: &MetadataMap,
        caller: &Caller,
    ) -> Result<Claim, Status> {
        let own_history = self.local.history();
        let history = identity::history(metadata);
        let is_founded = matches!(history, HistoryId::Founded(_));

        // Report a caller with other ids now, because `identity::admit` below rejects it.
        if is_founded || history.is_restored() {
            self.maybe_report_other_ids(metadata, caller, history).await;
        }

        // Ignore removals if the caller has another history. Its member ids are unrelated to those
        // that this history has removed.
        let conflict = own_history.conflict(history);
        let is_removed = |id| conflict.is_none() && self.states.is_removed(id);
        let route = identity::admit(metadata, &self.local, is_removed)?;
        let urls = identity::advertised_urls(metadata, route.from);

        // Report a caller whose founded history differs from this member's. Such a caller proves
        // that the cluster already exists, even if it is not a known member.
        if is_founded && own_history != history {
            let authenticated = self.authenticate(caller, route.from, &urls).await;
            authenticated.map_err(Status::permission_denied)?;
            self.sink.push(PeerEvent::Contacted(route.from, history));
        }

        if let Some(conflict) = conflict {
            return Err(identity::other_history(route, conflict));
        }
        Ok(Claim { route, urls, shares_history: is_founded && own_history == history })
    }

    /// Reports an authenticated caller whose cluster lists this member under other ids. An empty
    /// member must then join that cluster, and a sole founder must stop serving.
    async fn maybe_report_other_ids(
        &self,
        metadata: &MetadataMap,
        caller: &Caller,
        history: HistoryId,
    ) {
        let Some(from) = identity::caller_with_other_ids(metadata, &self.local) else { return };
        let urls = identity::advertised_urls(metadata, from);

        if self.authenticate(caller, from, &urls).await.is_ok() {
            self.sink.push(PeerEvent::Expected(from, history, urls));
        }
    }

    /// Like [`Self::confirm`], but first reports a caller that has this cluster's data, and that
    /// this member does not list.
    async fn check_membership(&self, claim: &Claim, caller: &Caller) -> Result<bool, Status> {
        let from = claim.route.from;
        let is_known = self.states.members.lock().contains_key(&member_number(from));
        let is_unlisted = claim.shares_history && !is_known;

        // Report the caller before confirming it. If this member is the only voter in an old copy
        // of its data directory, it must learn of the caller before it elects itself. The
        // confirmation would come too late, because it waits for that election.
        if is_unlisted && self.authenticate(caller, from, &claim.urls).await.is_ok() {
            self.sink.push(PeerEvent::Unlisted(from, claim.urls.clone()));
        }

        self.confirm(caller, from, &claim.urls).await.map_err(|denial| {
            let mut reason = denial.to_string();
            if is_unlisted && matches!(denial, Denial::NotAMember(_)) {
                reason += ". It already has this cluster's data, so check whether the receiver \
                           runs from an old copy of its data directory";
            }
            Status::permission_denied(reason)
        })
    }

    /// Answers a request for etcd's list of the members, if the caller's certificate suits a peer.
    async fn on_members_page(&self, request: &Parts, caller: &Caller) -> Response<Body> {
        if let Err(reason) = self.check_any_peer(caller).await {
            self.rejections.log(Some(caller.address), &reason);
            return empty_response(StatusCode::FORBIDDEN);
        }

        members_page::respond(&self.states, self.local.cluster, request).await
    }

    /// Handles a request that is not a gRPC call. If it comes from a member of etcd with this
    /// cluster's id, reports it, because that proves that the cluster already exists.
    async fn on_foreign_request(&self, headers: &HeaderMap, caller: &Caller) {
        let header = |name| headers.get(name)?.to_str().ok();
        let id = |name| u64::from_str_radix(header(name)?, 16).ok();
        if id("x-etcd-cluster-id") != Some(self.local.cluster) {
            return;
        }

        // The report can stop a sole founder, so the caller must pass the checks of a peer.
        let joined_urls = header("x-peerurls").unwrap_or_default();
        let urls: Vec<_> = joined_urls.split(',').map(str::to_owned).collect();
        if let Err(reason) = self.check_peer(caller, &urls).await {
            return self.rejections.log(Some(caller.address), &reason);
        }

        let reason = "the caller is a member of etcd with this cluster's id, but etcd and quorate \
                      cannot form one cluster; replace all members at once";
        self.rejections.log(Some(caller.address), reason);

        let peer = id("x-server-from").map_or(NodeId::ZERO, NodeId::new);
        self.sink.push(PeerEvent::EtcdCalled(peer, joined_urls.to_owned()));
    }

    /// Returns true if the caller is the member `from`, and false if it is unconfirmed. Fails with
    /// the reason if the caller must be rejected.
    async fn confirm(
        &self,
        caller: &Caller,
        from: NodeId,
        urls: &[String],
    ) -> Result<bool, Denial> {
        // Skip the checks if an earlier call on this connection has passed them.
        let from = member_number(from);
        if caller.member.get() == Some(&from) {
            return Ok(true);
        }
        caller.check_tunnel(from).map_err(Denial::Credentials)?;

        let known = self.states.members.lock().clone();
        if let Err(denial) = self.check_member(caller, from, &known).await {
            // Check the caller against the cluster's current members, because the local log may
            // lack the entry that added the caller.
            match self.current_members(&known).await {
                Listing::Members(current) => self.check_member(caller, from, &current).await?,
                Listing::Unavailable { leaders } => {
                    // Reject the caller if any member may have another leader. That includes a
                    // member that did not reply in time, because a slow reply must never admit a
                    // caller.
                    if has_other_leader(&leaders, from, &known) {
                        return Err(denial);
                    }

                    // Admit the caller as unconfirmed. It may be the leader that this member needs,
                    // or a candidate that needs this member's vote.
                    self.authenticate(caller, from, urls).await.map_err(Denial::Credentials)?;
                    return Ok(false);
                }
            }
        }

        // Remember the result for later calls. Ignore the error if a concurrent call has stored it
        // first.
        caller.member.set(from).ok();
        Ok(true)
    }

    /// Checks the certificate of a caller that no member list has confirmed.
    ///
    /// Unlike [`Self::check_member`], this does not check whether the certificate belongs to
    /// another member. The caller may have inherited the name or host of a member whose removal is
    /// not applied here yet, and rejecting it could prevent every election.
    async fn authenticate(
        &self,
        caller: &Caller,
        from: NodeId,
        urls: &[String],
    ) -> Result<(), String> {
        caller.check_tunnel(from)?;

        let Some(certificate) = &caller.certificate else { return Ok(()) };
        let names_member = check_name(certificate, from, &self.states.names)?;
        if names_member {
            return Ok(());
        }

        self.check_peer(caller, urls).await
    }

    /// Checks that `members` lists `from`, and that the caller's certificate fits that member.
    async fn check_member(
        &self,
        caller: &Caller,
        from: NodeId,
        members: &PeerUrls,
    ) -> Result<(), Denial> {
        let urls = members.get(&from).ok_or(Denial::NotAMember(from))?;

        let Some(certificate) = &caller.certificate else { return Ok(()) };
        let names = &self.states.names;
        let names_member = check_name(certificate, from, names).map_err(Denial::Credentials)?;
        if names_member {
            return Ok(());
        }

        // Also accept the URL at which a search has found the member, because a member that has
        // moved has a certificate for its new host. The advertised URLs are not used, because a
        // caller can claim any URL.
        let mut urls = urls.clone();
        urls.extend(self.local.dialer.found_url(from));
        let mut members = members.clone();
        members.insert(from, urls.clone());

        check_owner(certificate, from, &members, names).map_err(Denial::Credentials)?;
        self.check_peer(caller, &urls).await.map_err(Denial::Credentials)
    }

    /// Checks that the caller's certificate, if TLS requires one, suits a peer with these URLs.
    async fn check_peer(&self, caller: &Caller, urls: &[String]) -> Result<(), String> {
        let Some(certificate) = &caller.certificate else { return Ok(()) };
        let Some(tls) = &self.local.dialer.tls else { return Ok(()) };
        check_hosts(certificate, urls, tls.config())?;
        self.maybe_check_address(certificate, caller, urls).await
    }

    /// Works like [`Self::check_peer`] for a caller that states no peer URLs.
    async fn check_any_peer(&self, caller: &Caller) -> Result<(), String> {
        let Some(certificate) = &caller.certificate else { return Ok(()) };
        let Some(tls) = &self.local.dialer.tls else { return Ok(()) };
        check_any_host(certificate, tls.config())?;

        // A wildcard in the certificate stands for the hosts of the members.
        let urls = Vec::from_iter(self.states.members.lock().values().flatten().cloned());
        self.maybe_check_address(certificate, caller, &urls).await
    }

    async fn maybe_check_address(
        &self,
        certificate: &Certificate,
        caller: &Caller,
        urls: &[String],
    ) -> Result<(), String> {
        if self.checks_address
            && let RemoteAddress::Tcp(address) = caller.address
        {
            check_address(certificate, address.ip(), urls).await?;
        }
        Ok(())
    }

    /// Returns a recent listing, or else fetches one. Concurrent callers share one attempt.
    async fn current_members(&self, known: &PeerUrls) -> Listing {
        let mut fetched = self.fetched.lock().await;
        if let Some(last) = &*fetched
            && last.at.elapsed() < LIST_AGE_MAX
        {
            return last.listing.clone();
        }

        let listing = self.fetch_members(known).await;
        *fetched = Some(Fetched { at: Instant::now(), listing: listing.clone() });
        listing
    }

    /// Returns the first member list that a quorum confirms, at this member or at a `known` one. If
    /// there is none, returns the leaders that those members may have.
    async fn fetch_members(&self, known: &PeerUrls) -> Listing {
        let mut requests = JoinSet::new();

        // Ask this member too, unless it has no data. A member without data has no leader that
        // could confirm the list. If it is the sole founder, the request would wait for its own
        // election.
        if self.local.history() != HistoryId::EMPTY {
            let sink = self.sink.clone();
            let timeouts = self.timeouts;
            requests.spawn(async move { members::list_locally(&sink, timeouts).await });
        }

        let own_number = member_number(self.local.member);
        for (&id, urls) in known.iter().filter(|(id, _)| **id != own_number) {
            let local = self.local.clone();
            let urls = urls.clone();
            requests.spawn(async move { members::list_at(&local, id, &urls).await });
        }

        let mut leaders = BTreeSet::new();
        while let Some(answer) = requests.join_next().await {
            let leader = match answer {
                Ok(Ok(members)) => return Listing::Members(peer_urls(&members)),
                Ok(Err(failure)) => members::possible_leader(&failure),
                // The task has failed, so its member may have any leader, which `ZERO` stands for.
                Err(_) => Some(NodeId::ZERO),
            };
            leaders.extend(leader);
        }
        Listing::Unavailable { leaders }
    }
}

/// Returns whether one of the `leaders` may be a member other than the caller, which claims to be
/// `from`. If `from` is in `known`, the caller has already failed the certificate check for that
/// id. A leader with the id `from` is then not the caller either.
fn has_other_leader(leaders: &BTreeSet<NodeId>, from: NodeId, known: &PeerUrls) -> bool {
    leaders.iter().any(|leader| *leader != from || known.contains_key(leader))
}

/// The reason why a caller is not accepted as the member that it claims to be.
#[derive(Debug, thiserror::Error)]
enum Denial {
    #[error("{} is not a member of the cluster; add it first", .0.label())]
    NotAMember(NodeId),
    /// The caller's certificate or tunnel does not fit the member.
    #[error("{0}")]
    Credentials(String),
}

/// The peer services behind the gate.
#[derive(Clone)]
pub(super) struct Gated {
    pub(super) gate: Arc<Gate>,
    pub(super) routes: Routes,
}

impl Gated {
    /// Passes a request to its service if the gate admits it, and rejects it otherwise.
    async fn respond(
        self,
        request: Request<Body>,
        caller: Arc<Caller>,
    ) -> Result<Response<Body>, Infallible> {
        let Self { gate, mut routes } = self;
        let (mut head, body) = request.into_parts();

        if head.uri.path() == members_page::PATH {
            return Ok(gate.on_members_page(&head, &caller).await);
        }

        // Answer any other request that is not a gRPC call with 404. If it comes from a member of
        // etcd, also report it.
        if head.version != Version::HTTP_2 || head.uri.path().starts_with(ETCD_PREFIX) {
            gate.on_foreign_request(&head.headers, &caller).await;
            return Ok(empty_response(StatusCode::NOT_FOUND));
        }

        let Some(method) = head.uri.path().strip_prefix(PACKAGE) else {
            // Leave the message empty, because callers recognise an unknown service by an empty
            // message.
            return Ok(Status::unimplemented("").into_http());
        };

        let metadata = MetadataMap::from_headers(head.headers);
        let admitted = match gate.admit(method, &metadata, &caller).await {
            Ok(admitted) => admitted,
            Err(status) => {
                let is_known = |id| gate.states.members.lock().contains_key(&id);
                let knows_addressee = identity::addressee(&metadata).is_some_and(is_known);
                let reason = identity::reason_to_log(&status, knows_addressee);
                gate.rejections.log(Some(caller.address), &reason);
                return Ok(status.into_http());
            }
        };

        // Attach the checked identity of the caller to the request, where the service reads it.
        head.headers = metadata.into_headers();
        if let Some(admitted) = admitted {
            head.extensions.insert(admitted);
        }
        routes.call(Request::from_parts(head, body)).await
    }
}

impl Service<Request<Body>> for Gated {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Some(caller) = request.extensions_mut().remove::<Arc<Caller>>() else {
            return too_many_calls();
        };

        caller.count_call();
        if caller.is_refused() {
            return too_many_calls();
        }

        Box::pin(self.clone().respond(request, caller))
    }
}

fn empty_response(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

fn too_many_calls() -> BoxFuture<Response<Body>, Infallible> {
    let status = Status::resource_exhausted("too many calls from a caller that is not a member");
    Box::pin(ready(Ok(status.into_http())))
}
