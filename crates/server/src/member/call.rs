//! The context of one request, which every step of that request receives.
//!
//! Invariants:
//! - A [`Call`] has no default. Work that no client has requested uses [`Call::of_member`].
//! - A task or a response stream keeps only a [detached](Call::detach) call. It would otherwise
//!   keep the charges of its handler, and count as an open call of its connection.

use std::sync::Arc;

use http::HeaderMap;
use quorate_http::account::Account;
use quorate_http::budget::{Charge, Owner};
use quorate_http::delivery::{Delivery, Outgoing};
use quorate_proto::v1::Load;
use tokio::time::Instant;

use super::LocalMember;
use super::auth::{Caller, Source};
use super::measurements::Measurements;
use crate::common::Error;
use crate::common::endpoints::Endpoint;
use crate::limits::workers::Offload;
use crate::requests::load::prefix_of;

/// The parts of a call that exist before its route and its credentials are read.
#[derive(Clone)]
pub(crate) struct Arrival {
    pub(crate) source: Source,
    pub(crate) account: Arc<Account>,
    pub(crate) outgoing: Arc<Outgoing>,
}

/// One request at the local member. Cloning it does not allocate.
///
/// It has further methods in `propose.rs`, `takes.rs`, `read/`, `auth/mod.rs`, `auth/barrier.rs`
/// and `auth/caller.rs`.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) member: Arc<LocalMember>,
    pub(crate) caller: Caller,
    pub(crate) measurements: Measurements,
    /// The memory of the request and its response, unless the call is detached or the member's.
    memory: Option<HandlerMemory>,
    /// The workers that poll the handler, if the request is too large for a client thread.
    pub(crate) offload: Option<Offload>,
}

/// The memory that a handler charges to its connection.
#[derive(Clone)]
struct HandlerMemory {
    account: Arc<Account>,
    outgoing: Arc<Outgoing>,
}

impl Call {
    /// Begins a client's call, in any protocol. The credentials in `headers` are verified later.
    pub(crate) fn begin(
        member: &Arc<LocalMember>,
        arrival: Arrival,
        endpoint: Endpoint,
        headers: &HeaderMap,
        measurements: Measurements,
    ) -> Self {
        let Arrival { source, account, outgoing } = arrival;
        Self {
            member: member.clone(),
            caller: Caller::of_request(member, endpoint, headers, source),
            measurements,
            memory: Some(HandlerMemory { account, outgoing }),
            offload: None,
        }
    }

    /// Returns a call for the member's own work. It has only the permissions of an anonymous
    /// client, and is neither audited nor measured.
    pub(crate) fn of_member(member: &Arc<LocalMember>) -> Self {
        Self::without_handler(member, Caller::MEMBER)
    }

    /// Returns a call that only checks a request which another port of this process has received.
    pub(crate) fn of_other_port(
        member: &Arc<LocalMember>,
        endpoint: Endpoint,
        headers: &HeaderMap,
        source: Source,
    ) -> Self {
        Self::without_handler(member, Caller::of_request(member, endpoint, headers, source))
    }

    /// Returns a call for a task or a stream that outlives the handler. It keeps only the caller.
    pub(crate) fn detach(&self) -> Self {
        Self::without_handler(&self.member, self.caller.clone())
    }

    fn without_handler(member: &Arc<LocalMember>, caller: Caller) -> Self {
        Self {
            member: member.clone(),
            caller,
            measurements: Measurements::NONE,
            memory: None,
            offload: None,
        }
    }

    /// Returns the account that pays for the request.
    ///
    /// # Panics
    /// Panics if the call is detached or the member's own, because those have no request to read.
    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.memory.as_ref().expect("only a handler reads a request").account
    }

    /// Returns the owner of the call's charges. It can change when the caller is identified.
    pub(crate) fn owner(&self) -> Owner {
        self.caller.owner()
    }

    /// Returns the handle for the memory of the response. Without a handler, the call has no
    /// response, so the charge ends with the handle.
    pub(crate) fn delivery(&self) -> Delivery {
        let outgoing = match &self.memory {
            Some(memory) => memory.outgoing.clone(),
            None => Arc::default(),
        };
        Delivery::new(outgoing, self.member.resources.deliveries.clone(), self.owner())
    }

    /// Charges the caller for the memory that the call holds while it waits.
    pub(crate) fn charge_waiter(&self, bytes: usize) -> Result<Charge, Error> {
        let streams = &self.member.resources.budgets.streams;
        streams.try_reserve_lasting(self.owner(), bytes).ok_or(Error::TooManyRequests)
    }

    /// Adds a read or a write of `bytes` to the member's load, if the call has recorded a key.
    pub(super) fn record_load(&self, is_write: bool, bytes: usize) {
        let meter = &self.member.telemetry.load;
        let Some(weight) = meter.sample(bytes) else { return };

        self.measurements.with_first_key(|key| {
            let writes = if is_write { weight } else { 0 };
            let bytes = weight * bytes as u64;
            let load = Load { reads: weight - writes, writes, bytes, ..Load::default() };

            let client = self.caller.host();
            let user = self.caller.user().unwrap_or_default();
            let names = [prefix_of(key), client.as_bytes(), user.as_bytes()];
            meter.record(Instant::now(), names, &load);
        });
    }
}
