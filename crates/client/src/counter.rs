//! Counters, which are keys whose values are decimal integers. etcd does not offer them.

use bytes::Bytes;
use quorate_proto::v1::IncrementRequest;
use quorate_proto::v1::counter_client::CounterClient;

use crate::message::IncrementResponse;
use crate::request::IncrementOptions;
use crate::{Client, Error};

impl Client {
    /// Adds `by` to a key atomically, and returns the sum. A missing key counts as 0, and an
    /// existing key keeps its lease. In a [session](crate#retries), a retry counts once.
    ///
    /// ```no_run
    /// # use quorate_client::{Client, Error, IncrementOptions};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let visits = client.increment("visits", 1, IncrementOptions::new()).await?.value;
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
        options: IncrementOptions,
    ) -> Result<IncrementResponse, Error> {
        let request = IncrementRequest { key: key.into(), by, ttl: options.ttl };
        let call = |channel| async { CounterClient::new(channel).increment(request.clone()).await };
        self.pool.write(call).await
    }
}
