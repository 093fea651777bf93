//! The peer service on the application's own server.

use std::convert::Infallible;
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::Request;
use quorate_tls::RemoteAddress;
use tokio::runtime::Handle;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Response;
use tonic::transport::server::TcpConnectInfo;
use tower::util::BoxCloneService;
use tower::{ServiceExt, service_fn};

use crate::driver::Machine;
use crate::lock;
use crate::transport::SharedPeers;
use crate::transport::accept::Caller;
use crate::transport::gate::{Gate, PACKAGE};

type Service = BoxCloneService<Request<Body>, Response<Body>, Infallible>;

/// The peer service as routes for your own axum or tonic server, so that one port serves both.
///
/// Pass the port to [`crate::NodeBuilder::shared_port`], and add [`Self::routes`] to your server.
/// The server must speak HTTP/2, should set `TCP_NODELAY`, and must not limit the duration or size
/// of these calls. It may start before the member, and may outlive it.
#[derive(Clone)]
pub struct SharedPort {
    pub(crate) secret: Arc<[u8]>,
    /// The service and the runtime of the running member.
    member: Arc<Mutex<Option<(Service, Handle)>>>,
}

impl SharedPort {
    /// Creates the routes. All members need the same random `secret` of at least 16 bytes, because
    /// your own clients reach this port too. Without it, a caller can only list the members.
    pub fn new(secret: impl AsRef<[u8]>) -> Self {
        Self { secret: secret.as_ref().into(), member: Arc::default() }
    }

    /// Returns the routes, which all begin with `/quorate.peer.v1.`. Use `Router::merge` with axum,
    /// or `Server::add_routes(port.routes().into())` with tonic.
    pub fn routes<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        let port = self.clone();
        let service = service_fn(move |request| port.clone().call(request));
        ["Raft", "Members", "Application"].into_iter().fold(Router::new(), |router, name| {
            router.route_service(&format!("{PACKAGE}{name}/{{method}}"), service.clone())
        })
    }

    async fn call(self, mut request: Request) -> Result<Response<Body>, Infallible> {
        let stopped = || Ok(Status::unavailable("the member is not running").into_http());
        let Some((service, driver)) = lock(&self.member).clone() else { return stopped() };
        let address = request.extensions().get().and_then(TcpConnectInfo::remote_addr);
        let address = address.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into());
        request.extensions_mut().insert(Arc::new(Caller::at(RemoteAddress::Tcp(address))));
        // The tasks of the call must end with the member, so they run in its runtime.
        driver.spawn(service.oneshot(request.map(Body::new))).await.unwrap_or_else(|_| stopped())
    }

    /// Serves the member of `gate` in the current runtime, until the result is dropped.
    pub(in crate::transport) fn mount<M: Machine>(self, gate: &Arc<Gate<M>>) -> Mounted {
        let service = BoxCloneService::new(super::service(gate));
        *lock(&self.member) = Some((service, Handle::current()));
        Mounted { port: self, states: gate.states.clone() }
    }
}

impl fmt::Debug for SharedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedPort").finish_non_exhaustive()
    }
}

/// A member's use of a shared port. The connections outlive the member, so its streams must be
/// ended explicitly.
pub(in crate::transport) struct Mounted {
    port: SharedPort,
    states: SharedPeers,
}

impl Drop for Mounted {
    fn drop(&mut self) {
        *lock(&self.port.member) = None;
        self.states.close_inbound();
    }
}
