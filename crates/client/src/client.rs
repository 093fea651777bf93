//! The client's shared state, to which each feature adds its methods.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use quorate_tls::Tls;

use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::options::Options;
use crate::pool::Pool;
use crate::records::Records;

/// A client of one cluster; clones share its connections.
///
/// The [crate documentation](crate) describes retries, and what an error implies about the outcome
/// of a request.
// Further methods are in `kv.rs`, `counter.rs`, `lease.rs`, `transaction.rs`, `cluster.rs`,
// `snapshot.rs`, `users.rs`, `inspect.rs`, `coordination/` and `queue/`.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) pool: Arc<Pool>,
    pub(crate) records: Records,
    /// True once the cluster is known to have the version 0.6. No upgrade is undone after that.
    pub(crate) has_extensions: Arc<AtomicBool>,
}

impl Client {
    /// Creates a client for these endpoints. It connects on the first request.
    ///
    /// # Errors
    ///
    /// [`Error::Endpoint`] if the list is empty or contains an invalid [`Endpoint`].
    pub fn connect<I>(endpoints: I, options: Options) -> Result<Self, Error>
    where
        I: IntoIterator,
        I::Item: AsRef<str>,
    {
        let endpoints =
            endpoints.into_iter().map(|text| text.as_ref().parse()).collect::<Result<_, _>>()?;
        let pool = Arc::new(Pool::new(endpoints, options)?);
        Ok(Self { pool, records: Records::default(), has_extensions: Arc::default() })
    }

    /// Returns the client's endpoints, without duplicates.
    pub fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.pool.endpoints()
    }

    /// Returns the TLS settings, if the client has any.
    #[doc(hidden)]
    pub fn tls(&self) -> Option<&Tls> {
        self.pool.options.tls.as_ref()
    }
}
