//! Counters, which are keys whose values are decimal integers. etcd does not offer them.

use bytes::Bytes;
use quorate_proto::v1::IncrementRequest;
use quorate_proto::v1::counter_client::CounterClient;
use tonic::{Code, Response, Status};

use crate::auth::login::Channel;
use crate::message::IncrementResponse;
use crate::{Client, Error};

const NEEDS_UPGRADE: &str = "this member has no increments, because it runs etcd or a quorate \
    before 0.5; upgrade all members to quorate 0.5 or later, and finalize the upgrade";

impl Client {
    /// Adds `by` to a key atomically, and returns the sum. A missing key counts as 0, and an
    /// existing key keeps its lease. In a [session](crate#retries), a retry counts once.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let visits = client.increment("visits", 1).await?.value;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// See [`Error`]. The kinds [`NotAnInteger`](crate::ErrorKind::NotAnInteger) and
    /// [`Overflow`](crate::ErrorKind::Overflow) leave the key unchanged. So does a cluster whose
    /// version is below 0.5. If the [outcome is unknown](Error::is_outcome_unknown), the number was
    /// added once or not at all.
    pub async fn increment(
        &self,
        key: impl Into<Bytes>,
        by: i64,
    ) -> Result<IncrementResponse, Error> {
        self.increment_with_ttl(key, by, 0).await
    }

    /// Like [`Self::increment`], but a key that this call creates expires after `ttl` seconds,
    /// unless that is 0. The expiry of an existing key does not change.
    ///
    /// # Errors
    ///
    /// As for [`Self::increment`].
    pub async fn increment_with_ttl(
        &self,
        key: impl Into<Bytes>,
        by: i64,
        ttl: i64,
    ) -> Result<IncrementResponse, Error> {
        let request = IncrementRequest { key: key.into(), by, ttl };
        self.pool.write(|channel| increment(channel, request.clone())).await
    }
}

/// Makes one attempt of [`Client::increment`].
async fn increment(
    channel: Channel,
    request: IncrementRequest,
) -> Result<Response<IncrementResponse>, Status> {
    CounterClient::new(channel).increment(request).await.map_err(explain_unknown_service)
}

/// Replaces the text with which etcd and older members reject a service that they lack. Any other
/// text with this code, such as that of a peer port, has another cause.
fn explain_unknown_service(status: Status) -> Status {
    let is_unknown =
        status.code() == Code::Unimplemented && status.message().starts_with("unknown service");
    if is_unknown { Status::unimplemented(NEEDS_UPGRADE) } else { status }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unknown_service_asks_for_an_upgrade() {
        let explained = |text| explain_unknown_service(Status::unimplemented(text));

        let of_etcd = "unknown service quorate.v1.Counter";
        let of_quorate = "unknown service quorate.v1.Counter: quorate does not support it";
        for text in [of_etcd, of_quorate] {
            assert_eq!(explained(text).code(), Code::Unimplemented);
            assert_eq!(explained(text).message(), NEEDS_UPGRADE);
        }

        let of_peer_port = "";
        assert_eq!(explained(of_peer_port).message(), of_peer_port);
    }
}
