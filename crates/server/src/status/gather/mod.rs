//! Gathers a document from all members, so that a client needs to reach only one of them.
//!
//! The documents travel over the peer connections, so a member needs no client credentials. A
//! [`Cache`] keeps the load on the other members from growing with the number of dashboards.

pub(crate) mod cluster;
pub(crate) mod events;
pub(crate) mod figures;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_node::internal::NodeId;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::member::LocalMember;
use crate::rest::error::ApiError;

/// The lifetime of a cached value.
const AGE_MAX: Duration = Duration::from_millis(100);

/// The cache of the last gathered value.
#[derive(Debug)]
pub(super) struct Cache<T> {
    /// The lock is held during a refresh, so concurrent requests share the result.
    latest: Mutex<Option<Cached<T>>>,
}

#[derive(Debug)]
struct Cached<T> {
    value: Arc<T>,
    /// The parameter of the request.
    key: u64,
    created_at: Instant,
}

impl<T> Cache<T> {
    pub(super) fn new() -> Self {
        Self { latest: Mutex::new(None) }
    }

    /// Returns the value for `key`, and awaits `refresh` first unless a recent one exists.
    pub(super) async fn get(
        &self,
        key: u64,
        refresh: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<Arc<T>, ApiError> {
        let mut latest = self.latest.lock().await;
        if let Some(cached) = &*latest
            && cached.key == key
            && cached.created_at.elapsed() < AGE_MAX
        {
            return Ok(cached.value.clone());
        }

        let value = Arc::new(refresh.await?);
        *latest = Some(Cached { value: value.clone(), key, created_at: Instant::now() });
        Ok(value)
    }
}

/// The documents of the members.
#[derive(Debug)]
struct Gathered<T> {
    /// The documents with the names of their members, sorted by those names.
    documents: Vec<(String, T)>,
    /// The sorted names of the members that have sent none.
    missing: Vec<String>,
}

/// Sends `request` to all peers, and adds this member's `own` document to their answers. Fails
/// only if the member has stopped.
async fn from_all<T: DeserializeOwned>(
    member: &LocalMember,
    request: Bytes,
    own: T,
) -> Result<Gathered<T>, ApiError> {
    let records = member.members().await?;
    let mut peers = Vec::from_iter(records.iter().map(|record| NodeId::new(record.id)));
    peers.retain(|id| id.value() != member.identity.id);

    // The calls run concurrently, so that the timeouts of unreachable members do not add up.
    let answers = join_all(peers.iter().map(|id| ask(member, id.value(), request.clone()))).await;

    // A member that has never started has no document that could be missing.
    let is_unstarted = |id: NodeId| {
        let mut unnamed = records.iter().filter(|record| record.name.is_empty());
        member.lifecycle.has_caught_up() && unnamed.any(|record| record.id == id.value())
    };

    let mut documents = vec![(member.identity.name.clone(), own)];
    let mut missing = Vec::new();
    for (id, answer) in peers.into_iter().zip(answers) {
        let name = member.data.names.of(id);
        match answer {
            Ok(document) => documents.push((name, document)),
            Err(_) if is_unstarted(id) => {}
            Err(_) => missing.push(name),
        }
    }

    documents.sort_by(|(one, _), (other, _)| one.cmp(other));
    missing.sort();
    Ok(Gathered { documents, missing })
}

/// Requests a JSON document from another member. Fails with the cause.
async fn ask<T: DeserializeOwned>(
    member: &LocalMember,
    id: u64,
    request: Bytes,
) -> Result<T, String> {
    let answer = member.ask_peer(id, request).await?;
    serde_json::from_slice(&answer).map_err(|error| format!("the response is invalid: {error}"))
}
