//! The peer service on the application's own server.

use std::convert::Infallible;
use std::hint::black_box;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::{fmt, io};

use axum::Router;
use axum::extract::Request;
use parking_lot::Mutex;
use quorate_net::RemoteAddress;
use tokio::runtime::Handle;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Response;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::server::TcpConnectInfo;
use tower::util::BoxCloneService;
use tower::{ServiceExt, service_fn};

use crate::transport::SharedPeers;
use crate::transport::accept::Caller;
use crate::transport::gate::{Gate, PACKAGE};

const SECRET_HEADER: &str = "quorate-secret-bin";

/// The names of the services in `peer.proto`.
const SERVICES: [&str; 4] = ["Raft", "Members", "Application", "Tunnel"];

type Service = BoxCloneService<Request<Body>, Response<Body>, Infallible>;

/// The peer service as routes for your own axum or tonic server, so that one port serves both.
///
/// Pass the port to [`crate::NodeBuilder::shared_port`], and add [`Self::routes`] to your server.
/// The server must speak HTTP/2, should set `TCP_NODELAY`, and must not limit the duration or size
/// of these calls. It may start before the member, and may outlive it. Its graceful shutdown ends
/// only after the member has stopped.
#[derive(Clone)]
pub struct SharedPort {
    pub(crate) secret: Arc<[u8]>,
    /// `None` while no member is running.
    member: Arc<Mutex<Option<RunningMember>>>,
}

/// The member that serves the calls at a shared port.
#[derive(Clone)]
struct RunningMember {
    service: Service,
    /// The runtime of the member's driver.
    driver: Handle,
}

impl SharedPort {
    /// Creates the routes. All members need the same random `secret` of at least 16 bytes, because
    /// your own clients reach this port too. Calls without it are refused.
    pub fn new(secret: impl AsRef<[u8]>) -> Self {
        Self { secret: secret.as_ref().into(), member: Arc::default() }
    }

    /// Returns the routes, which all begin with `/quorate.peer.v2.`. Use `Router::merge` with axum,
    /// or `Server::add_routes(port.routes().into())` with tonic.
    pub fn routes<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        let port = self.clone();
        let service = service_fn(move |request| port.clone().call(request));

        let mut router = Router::new();
        for name in SERVICES {
            let path = format!("{PACKAGE}{name}/{{method}}");
            router = router.route_service(&path, service.clone());
        }
        router
    }

    /// Passes a call that has the secret to the running member.
    async fn call(self, mut request: Request) -> Result<Response<Body>, Infallible> {
        if !self.has_secret(&MetadataMap::from_headers(request.headers().clone())) {
            let text = "the secret is wrong; pass the same to each `SharedPort`";
            return Ok(Status::failed_precondition(text).into_http());
        }

        let stopped = || Ok(Status::unavailable("the member is not running").into_http());
        let Some(RunningMember { service, driver }) = self.member.lock().clone() else {
            return stopped();
        };

        // Create the `Caller` that the gate needs, because the application has accepted this
        // connection. Only a tonic server provides the remote address, so it may be unspecified.
        let address = request.extensions().get().and_then(TcpConnectInfo::remote_addr);
        let address = address.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into());
        request.extensions_mut().insert(Arc::new(Caller::at(RemoteAddress::Tcp(address))));

        // The tasks of the call must end with the member, so they run in its runtime.
        let task = driver.spawn(service.oneshot(request.map(Body::new)));
        task.await.unwrap_or_else(|_| stopped())
    }

    pub(in crate::transport) fn add_secret(&self, metadata: &mut MetadataMap) {
        let mut secret = MetadataValue::from_bytes(&self.secret);
        secret.set_sensitive(true);
        metadata.insert_bin(SECRET_HEADER, secret);
    }

    fn has_secret(&self, metadata: &MetadataMap) -> bool {
        let Some(value) = metadata.get_bin(SECRET_HEADER) else { return false };
        let Ok(sent) = value.to_bytes() else { return false };
        if sent.len() != self.secret.len() {
            return false;
        }

        // Compare all bytes, even after a difference. Otherwise the duration would reveal the
        // length of a correct prefix.
        let mut difference = 0_u8;
        for (own_byte, sent_byte) in self.secret.iter().zip(sent) {
            difference |= black_box(*own_byte ^ sent_byte);
        }
        difference == 0
    }

    /// Serves the member of `gate` in the current runtime, until the result is dropped.
    pub(in crate::transport) fn mount(&self, gate: &Arc<Gate>) -> io::Result<Mounted> {
        let mut member = self.member.lock();
        if member.is_some() {
            return Err(io::Error::other("another member uses this `SharedPort`; stop it first"));
        }

        let service = BoxCloneService::new(super::service(gate));
        *member = Some(RunningMember { service, driver: Handle::current() });
        Ok(Mounted { port: self.clone(), states: gate.states.clone() })
    }
}

impl fmt::Debug for SharedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedPort").finish_non_exhaustive()
    }
}

/// A guard that detaches a member from a shared port when it is dropped. It also ends the member's
/// streams, because the application's connections outlive the member.
pub(in crate::transport) struct Mounted {
    port: SharedPort,
    states: SharedPeers,
}

impl Drop for Mounted {
    fn drop(&mut self) {
        *self.port.member.lock() = None;
        self.states.close_inbound();
    }
}
