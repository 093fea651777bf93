//! Counters, which are keys whose values are decimal integers. etcd does not offer them.

use bytes::Bytes;
use quorate_proto::v1::IncrementRequest;
use quorate_proto::v1::counter_client::CounterClient;

use crate::message::IncrementResponse;
use crate::{Client, Error};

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
    /// [`Overflow`](crate::ErrorKind::Overflow) leave the key unchanged. If the
    /// [outcome is unknown](Error::is_outcome_unknown), the number was added once or not at all.
    /// etcd has no counters, and answers with [`Code::Unimplemented`](crate::Code::Unimplemented).
    pub async fn increment(
        &self,
        key: impl Into<Bytes>,
        by: i64,
    ) -> Result<IncrementResponse, Error> {
        self.increment_with_ttl(key, by, 0).await
    }

    /// Like [`Self::increment`], but a key without an expiry gets one of `ttl` seconds, unless that
    /// is 0. An existing expiry does not change. Below the cluster version 0.6, only a key that
    /// this call creates gets the expiry.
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
        let call = |channel| async { CounterClient::new(channel).increment(request.clone()).await };
        self.pool.write(call).await
    }
}
