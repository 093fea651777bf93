//! The transfer of the leadership through any member.

use std::time::Duration;

use quorate_proto::etcdserverpb::MoveLeaderRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tonic::{Request, Response};

use crate::client::Client;
use crate::endpoint::Endpoint;
use crate::error::Error;

/// The id of the present leader in a request, and of the new one in a response.
const LEADER: &str = "quorate-leader";

/// The suspension of the leader priorities, in milliseconds.
const SUSPENSION: &str = "quorate-suspension-ms";

/// A request to transfer the leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderMove {
    /// The id of the present leader. If that member does not lead, the request fails.
    pub from: u64,
    /// The id of the next leader. With `None`, the leader chooses one.
    pub to: Option<u64>,
    /// The time for which leader priorities are suspended, or `None` for the server's default.
    pub suspension: Option<Duration>,
}

/// The result of a [`LeaderMove`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderMoved {
    /// The id of the new leader.
    pub leader: u64,
    /// The time for which leader priorities are suspended, or `None` if no member has one.
    pub suspension: Option<Duration>,
}

impl Client {
    /// Works like [`Self::move_leader`], but the member at `endpoint` forwards the request to the
    /// leader if necessary.
    ///
    /// # Errors
    ///
    /// See [`Error`]. No other endpoint is tried. etcd neither forwards the request nor chooses a
    /// target. It reports `NotLeader` or `InvalidTransferee` instead.
    pub async fn move_leader_through(
        &self,
        endpoint: &Endpoint,
        LeaderMove { from, to, suspension }: LeaderMove,
    ) -> Result<LeaderMoved, Error> {
        let target_id = to.unwrap_or(0);
        let ask = |channel| async move {
            let mut request = Request::new(MoveLeaderRequest { target_id });
            request.metadata_mut().insert(LEADER, from.into());
            if let Some(suspension) = suspension {
                let millis = u64::try_from(suspension.as_millis()).unwrap_or(u64::MAX);
                request.metadata_mut().insert(SUSPENSION, millis.into());
            }

            let response = MaintenanceClient::new(channel).move_leader(request).await?;
            let number =
                |name: &str| response.metadata().get(name)?.to_str().ok()?.parse::<u64>().ok();
            let leader = number(LEADER).unwrap_or(target_id);
            let suspension = number(SUSPENSION).map(Duration::from_millis);
            Ok(Response::new(LeaderMoved { leader, suspension }))
        };

        self.pool.read_at(endpoint, ask).await
    }
}
