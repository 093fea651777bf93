//! The check that every call at the peer URL passes, before its body is read.
//!
//! A caller must be a member of this cluster, and its certificate must fit that member. Only the
//! member list and the survey are open to other peers, because joining, removed and surviving
//! members need them.
//!
//! The local log may lack the entry that added the caller. Before the gate rejects a caller, it
//! therefore requests the current member list from all members that it knows. If none has another
//! leader, the caller may be the leader that this member needs, or may need its vote (thesis §4.1).
//! The caller is then *unconfirmed*: it may only lead and campaign, until a list becomes available.
//!
//! **Invariant.** A slow reply never admits a caller. Each running member must report its leader.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_raft::NodeId;
use quorate_replica::{HistoryId, RawStateMachine};
use quorate_tls::RemoteAddress;
use quorate_wire::Route;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response, StatusCode, Version};
use tonic::codegen::{BoxFuture, Service};
use tonic::metadata::MetadataMap;
use tonic::service::Routes;

use super::accept::{Caller, Rejections};
use super::certificates::{check_address, check_hosts, check_name, check_owner};
use super::{LocalIdentity, SharedPeers, Timeouts, identity, lock, member_number, members};
use crate::driver::Machine;
use crate::driver::inbox::{Event, Inbox};
use crate::membership::{PeerUrls, peer_urls};

pub(super) const PACKAGE: &str = "/quorate.peer.v1.";

/// The start of the paths that the members of etcd request from each other.
const ETCD_PREFIX: &str = "/raft";

/// The lifetime of a fetched member list. It bounds the load that unknown callers cause.
const LIST_AGE_MAX: Duration = Duration::from_millis(250);

/// The current members, or else the leaders that the known members may have.
type Listing = Result<PeerUrls, BTreeSet<NodeId>>;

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

pub(super) struct Gate<M: RawStateMachine> {
    pub(super) local: LocalIdentity,
    pub(super) states: SharedPeers,
    pub(super) inbox: Arc<Inbox<M>>,
    pub(super) timeouts: Timeouts,
    pub(super) checks_address: bool,
    /// The last attempt to fetch the member list. The lock is held during an attempt.
    pub(super) fetched: Mutex<Option<(Instant, Listing)>>,
    pub(super) rejections: Rejections,
}

impl<M: Machine> Gate<M> {
    /// Returns when an admitted stream must end, because its caller is not a member.
    pub(super) async fn expelled(&self, admitted: &Admitted) {
        let Admitted { route, urls, is_confirmed, caller } = admitted;
        while !is_confirmed.load(Ordering::Relaxed) {
            sleep(LIST_AGE_MAX).await;
            match self.confirm(caller, route.from, urls).await {
                Ok(is_member) => is_confirmed.store(is_member, Ordering::Relaxed),
                Err(reason) => return self.rejections.log(Some(caller.address), &reason),
            }
        }
        while !self.states.is_removed(route.from) {
            sleep(self.timeouts.list()).await;
        }
        // A removed leader needs time to transfer its leadership.
        sleep(self.timeouts.list()).await;
    }

    async fn admit(
        &self,
        method: &str,
        metadata: &MetadataMap,
        caller: &Arc<Caller>,
    ) -> Result<Option<Admitted>, Status> {
        if matches!(method, "Members/List" | "Members/Survey") {
            let urls = identity::advertised_urls(metadata, NodeId::ZERO);
            self.check_peer(caller, &urls).await.map_err(Status::permission_denied)?;
            return Ok(None);
        }
        let (own, history) = (self.local.history(), identity::history(metadata));
        let is_founded = matches!(history, HistoryId::Founded(_));
        if (is_founded || history.is_restored())
            && let Some(from) = identity::caller_with_other_ids(metadata, &self.local)
        {
            let urls = identity::advertised_urls(metadata, from);
            if self.authenticate(caller, from, &urls).await.is_ok() {
                self.inbox.push(Event::Expected(from, history, urls));
            }
        }
        let conflict = own.conflict(history);
        let is_removed = |id| conflict.is_none() && self.states.is_removed(id);
        let route = identity::admit(metadata, &self.local, is_removed)?;
        let urls = identity::advertised_urls(metadata, route.from);
        if is_founded && own != history {
            // The caller proves that the cluster exists, even if this member does not know it.
            let checked = self.authenticate(caller, route.from, &urls).await;
            checked.map_err(Status::permission_denied)?;
            self.inbox.push(Event::Contacted(route.from, history));
        }
        if let Some(conflict) = conflict {
            return Err(identity::other_history(route, conflict));
        }

        // An only voter must learn of such a caller before it elects itself. The confirmation below
        // would wait for that election.
        let is_known = lock(&self.states.members).contains_key(&member_number(route.from));
        let is_unlisted = is_founded && own == history && !is_known;
        if is_unlisted && self.authenticate(caller, route.from, &urls).await.is_ok() {
            self.inbox.push(Event::Unlisted(route.from, urls.clone()));
        }

        let confirmed = self.confirm(caller, route.from, &urls).await;
        let is_confirmed = confirmed.map_err(|mut reason| {
            if is_unlisted && reason == not_a_member(route.from) {
                reason += ". It already has this cluster's data, so check whether the receiver \
                           runs from an old copy of its data directory";
            }
            Status::permission_denied(reason)
        })?;
        if !is_confirmed && !method.starts_with("Raft/") {
            return Err(Status::permission_denied(not_a_member(route.from)));
        }
        if is_confirmed {
            self.local.dialer.invitations.receive(route.from, metadata);
        }
        caller.lift_limits();
        let is_confirmed = Arc::new(is_confirmed.into());
        Ok(Some(Admitted { route, urls, is_confirmed, caller: caller.clone() }))
    }

    /// Handles a request that is no gRPC call. One of etcd's may prove that the cluster exists.
    async fn on_foreign_request(&self, headers: &HeaderMap, caller: &Caller) {
        let header = |name| headers.get(name)?.to_str().ok();
        let cluster = header("x-etcd-cluster-id").and_then(|id| u64::from_str_radix(id, 16).ok());
        if cluster != Some(self.local.cluster) {
            return;
        }

        let urls = header("x-peerurls").unwrap_or_default();
        let list: Vec<_> = urls.split(',').map(str::to_owned).collect();
        if let Err(reason) = self.check_peer(caller, &list).await {
            return self.rejections.log(Some(caller.address), &reason);
        }
        let reason = "the caller is a member of etcd with this cluster's id, but etcd and quorate \
                      cannot form one cluster; see docs/deploying/migration.md";
        self.rejections.log(Some(caller.address), reason);
        self.inbox.push(Event::EtcdCalled(urls.to_owned()));
    }

    /// Returns true if the caller is the member `from`, and false if it is unconfirmed.
    async fn confirm(
        &self,
        caller: &Caller,
        from: NodeId,
        urls: &[String],
    ) -> Result<bool, String> {
        let from = member_number(from);
        if caller.member.get() == Some(&from) {
            return Ok(true);
        }
        caller.check_invitation(from)?;
        let known = lock(&self.states.members).clone();
        if let Err(reason) = self.check_member(caller, from, &known).await {
            match self.current_members(&known).await {
                Ok(current) => self.check_member(caller, from, &current).await?,
                // A known id proves nothing, because the certificate does not fit that member.
                Err(leaders) if leaders.iter().any(|id| *id != from || known.contains_key(id)) => {
                    return Err(reason);
                }
                Err(_) => return self.authenticate(caller, from, urls).await.map(|()| false),
            }
        }
        caller.member.set(from).ok();
        Ok(true)
    }

    /// Checks the certificate of a caller that no member list has confirmed.
    ///
    /// The caller may have inherited the name or host of a member whose removal is not applied here
    /// yet, so `check_owner` could prevent every election.
    async fn authenticate(
        &self,
        caller: &Caller,
        from: NodeId,
        urls: &[String],
    ) -> Result<(), String> {
        caller.check_invitation(from)?;
        match &caller.certificate {
            Some(certificate) if check_name(certificate, from, &self.states.names)? => Ok(()),
            Some(_) | None => self.check_peer(caller, urls).await,
        }
    }

    async fn check_member(
        &self,
        caller: &Caller,
        from: NodeId,
        members: &PeerUrls,
    ) -> Result<(), String> {
        let urls = members.get(&from).ok_or_else(|| not_a_member(from))?;
        let Some(certificate) = &caller.certificate else { return Ok(()) };
        if check_name(certificate, from, &self.states.names)? {
            return Ok(());
        }
        check_owner(certificate, from, members, &self.states.names)?;
        self.check_peer(caller, urls).await
    }

    /// Checks that the caller's certificate, if TLS requires one, suits a peer with these URLs.
    async fn check_peer(&self, caller: &Caller, urls: &[String]) -> Result<(), String> {
        if let (Some(certificate), Some(tls)) = (&caller.certificate, &self.local.dialer.tls) {
            check_hosts(certificate, urls, tls.config())?;
            if self.checks_address
                && let RemoteAddress::Tcp(address) = caller.address
            {
                check_address(certificate, address.ip(), urls).await?;
            }
        }
        Ok(())
    }

    /// Returns the first member list that a quorum confirms, at this member or at a `known` one.
    async fn current_members(&self, known: &PeerUrls) -> Listing {
        let mut fetched = self.fetched.lock().await;
        if let Some((at, members)) = &*fetched
            && at.elapsed() < LIST_AGE_MAX
        {
            return members.clone();
        }
        let mut requests = JoinSet::new();
        let (inbox, timeouts) = (self.inbox.clone(), self.timeouts);
        // An empty member has no leader. If it is a sole founder, it must not wait for its own.
        if self.local.history() != HistoryId::EMPTY {
            requests.spawn(async move { members::list_locally(&inbox, timeouts).await });
        }
        for (&id, urls) in known.iter().filter(|(id, _)| **id != member_number(self.local.member)) {
            let (local, urls) = (self.local.clone(), urls.clone());
            requests.spawn(async move { members::list_at(&local, id, &urls).await });
        }
        let mut leaders = BTreeSet::new();
        let listing = loop {
            match requests.join_next().await {
                Some(Ok(Ok(members))) => break Ok(peer_urls(&members)),
                Some(Ok(Err(failure))) => leaders.extend(members::possible_leader(&failure)),
                Some(Err(_)) => _ = leaders.insert(NodeId::ZERO),
                None => break Err(leaders),
            }
        };
        fetched.insert((Instant::now(), listing)).1.clone()
    }
}

fn not_a_member(id: NodeId) -> String {
    let id = id.value();
    format!("{id:x} is not a member of the cluster; add it first ('quorate member add')")
}

/// The peer services behind the gate.
pub(super) struct Gated<M: RawStateMachine>(pub(super) Arc<Gate<M>>, pub(super) Routes);

impl<M: RawStateMachine> Clone for Gated<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), self.1.clone())
    }
}

impl<M: Machine> Service<Request<Body>> for Gated<M> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Self(gate, mut routes) = self.clone();
        let (mut head, body) = request.into_parts();
        let caller = head.extensions.remove::<Arc<Caller>>().filter(|caller| caller.on_call());
        Box::pin(async move {
            let Some(caller) = caller else {
                let text = "too many calls from a caller that is not a member";
                return Ok(Status::resource_exhausted(text).into_http());
            };
            if head.version != Version::HTTP_2 || head.uri.path().starts_with(ETCD_PREFIX) {
                gate.on_foreign_request(&head.headers, &caller).await;
                let mut response = Response::new(Body::empty());
                *response.status_mut() = StatusCode::NOT_FOUND;
                return Ok(response);
            }
            let Some(method) = head.uri.path().strip_prefix(PACKAGE) else {
                // Clients recognise an unknown service by the empty message.
                return Ok(Status::unimplemented("").into_http());
            };
            let metadata = MetadataMap::from_headers(head.headers);
            match gate.admit(method, &metadata, &caller).await {
                Ok(Some(admitted)) => drop(head.extensions.insert(admitted)),
                Ok(None) => {}
                Err(status) => {
                    gate.rejections.log(Some(caller.address), &identity::reason_to_log(&status));
                    return Ok(status.into_http());
                }
            }
            head.headers = metadata.into_headers();
            routes.call(Request::from_parts(head, body)).await
        })
    }
}
