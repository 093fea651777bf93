//! The writes to the target. A *write* is a list of changes that becomes one revision.
//!
//! **Invariant:** a write is confirmed only if it created the target's next revision. If the
//! response does not prove this, the target's history decides.

use std::collections::{BTreeSet, VecDeque};

use futures_util::future::join_all;
use quorate_client::message::TxnResponse;
use quorate_client::message::response_op::Response;
use quorate_client::{Code, DeleteOptions, Error};

use super::leases::Leases;
use super::side::{Side, has_text, is_transient};
use super::write::{Bulk, OPERATIONS_MAX, guard};
use super::{Failure, Stop};
use crate::cli::kv::bulk::change::{Change, exceeds_limit};

/// The maximum number of writes in flight.
pub(super) const WINDOW_MAX: usize = 64;

pub(super) struct Writer<'a> {
    target: &'a Side,
    pub(super) leases: Leases<'a>,
    /// The target's revision after the last applied write.
    pub(super) revision: i64,
    /// The put of [`super::OWNER_KEY`], if the target is a plain copy.
    pub(super) owner: Option<Change>,
    queue: VecDeque<Vec<Change>>,
    /// The current limit on writes in flight. It shrinks if the target reorders them.
    window: usize,
}

impl<'a> Writer<'a> {
    pub(super) fn new(target: &'a Side, leases: Leases<'a>, revision: i64) -> Self {
        Self { target, leases, revision, owner: None, queue: VecDeque::new(), window: 1 }
    }

    /// Applies the writes in order.
    pub(super) async fn apply(&mut self, writes: Vec<Vec<Change>>) -> Result<(), Stop> {
        let leases = writes.iter().flatten().filter_map(Change::lease).collect();
        self.queue = writes.into_iter().flat_map(|write| self.with_owner(write)).collect();
        while let Some(first) = self.queue.front() {
            self.leases.grant(&leases).await?;
            if first.len() > OPERATIONS_MAX {
                self.send_bulk().await?;
            } else {
                self.send_window().await?;
            }
        }
        Ok(())
    }

    /// Fails if the target has changed since the last applied write.
    pub(super) async fn check(&self) -> Result<(), Stop> {
        let revision = self.target.header().await?.revision;
        if revision == self.revision { Ok(()) } else { self.confirm(&[]).await }
    }

    /// Adds the owner key to a write. If the write is full, a second write sets that key.
    fn with_owner(&self, mut write: Vec<Change>) -> Vec<Vec<Change>> {
        if let Some(owner) = self.owner.clone() {
            if write.len() >= OPERATIONS_MAX {
                return vec![write, vec![owner]];
            }
            write.insert(0, owner);
        }
        vec![write]
    }

    /// Sends several writes at once, so that the target can commit them together.
    async fn send_window(&mut self) -> Result<(), Stop> {
        let mut requests = Vec::new();
        let mut puts = BTreeSet::new();
        let mut previous: &[Change] = &[];
        for (write, revision) in self.queue.iter().take(self.window).zip(self.revision..) {
            // Conditions cannot distinguish the states before a key's put and after its deletion.
            let undoes_put = write.iter().any(|c| !c.is_put() && puts.contains(c.key()));
            if undoes_put || write.len() > OPERATIONS_MAX {
                break;
            }
            puts.extend(write.iter().filter(|change| change.is_put()).map(Change::key));
            let txn =
                guard(write, previous, revision).and_then(write.iter().map(Change::operation));
            requests.push(self.target.client.txn(txn));
            previous = write;
        }
        for (applied, result) in join_all(requests).await.into_iter().enumerate() {
            if !self.on_result(result).await? {
                self.window = applied + 1;
                return Ok(());
            }
        }
        self.window = WINDOW_MAX.min(self.window * 2);
        Ok(())
    }

    async fn send_bulk(&mut self) -> Result<(), Stop> {
        let (target, write) = (self.target, &self.queue[0]);
        let bulk = Bulk::plan(target, self.revision, write).await?;
        // Conditions cannot cover all these keys, so the request needs an unchanged target.
        if target.header().await?.revision == self.revision {
            match bulk {
                Bulk::Revoke(id) => target.revoke(id).await?,
                Bulk::Delete { start, end } => {
                    let range = DeleteOptions::new().until(end);
                    target.call(async |to| to.delete(start.clone(), range.clone()).await).await?;
                }
                Bulk::Txn(operations) => {
                    let txn = guard(write, &[], self.revision).and_then(operations);
                    return self.on_result(target.client.txn(txn).await).await.map(drop);
                }
            }
        }
        self.confirm(write).await?;
        self.advance();
        Ok(())
    }

    /// Handles the result for the first write of the queue. Returns whether that write is applied.
    async fn on_result(&mut self, result: Result<TxnResponse, Error>) -> Result<bool, Stop> {
        let response = match result {
            Ok(response) => response,
            Err(error) => return self.on_error(error).await.map(|()| false),
        };
        let revision = response.header.unwrap_or_default().revision;
        if !response.succeeded && revision < self.revision {
            // The request has overtaken its predecessor, unless the target has lost revisions.
            if self.window == 1 {
                self.check().await?;
            }
            return Ok(false);
        }
        let write = &self.queue[0];
        if revision != self.revision + 1 || changed_keys(&response) != write.len() {
            self.confirm(write).await?;
        }
        self.advance();
        Ok(true)
    }

    fn advance(&mut self) {
        self.queue.pop_front();
        self.revision += 1;
    }

    async fn on_error(&mut self, error: Error) -> Result<(), Stop> {
        if exceeds_limit(&error) || has_text(&error, "duplicate key") {
            self.split(&error)
        } else if is_transient(&error) {
            self.target.back_off(&error).await;
            Ok(())
        } else if error.code() == Some(Code::NotFound) {
            self.leases.refresh().await.map(drop)
        } else {
            Err(self.target.stop(error))
        }
    }

    /// Replaces the first write by its halves. Only a plain copy may have extra revisions.
    fn split(&mut self, error: &Error) -> Result<(), Stop> {
        let mut first = self.queue.pop_front().unwrap_or_default();
        first.retain(|change| Some(change) != self.owner.as_ref());
        if self.owner.is_none() || first.len() < 2 {
            let text = format!(
                "a write of the source exceeds the target's limits: {error}; raise --max-txn-ops \
                 and --max-request-bytes on the target, and start the mirror again"
            );
            return Err(Failure::new(text).into());
        }
        tracing::warn!(%error, keys = first.len(), "splitting a write that exceeds a limit");
        let second = first.split_off(first.len() / 2);
        for write in self.with_owner(first).into_iter().chain(self.with_owner(second)).rev() {
            self.queue.push_front(write);
        }
        Ok(())
    }

    /// Fails unless the target's next revision consists of exactly these changes.
    async fn confirm(&self, write: &[Change]) -> Result<(), Stop> {
        let next = self.revision + 1;
        if self.target.header().await?.revision < next {
            return Err(Stop::different("the target has lost data that the mirror wrote"));
        }
        let events = async {
            let mut watch = self.target.watch_after(self.revision).await?;
            watch.next().await.map_err(|error| self.target.stop(error))
        };
        let found: Vec<_> = match events.await {
            Ok(changes) => changes.events.into_iter().map(Change::of).collect(),
            Err(Stop::Compacted) => {
                let problem = format!("the target's revision {next} is unverified and compacted");
                return Err(Stop::different(&problem));
            }
            Err(failed) => return Err(failed),
        };
        match found.first() {
            Some(change) if found != write => Err(Stop::different(&format!(
                "another client or an expired lease changed the key \"{}\" in the target at \
                 revision {next}",
                change.key().escape_ascii()
            ))),
            Some(_) | None => Ok(()),
        }
    }
}

fn changed_keys(response: &TxnResponse) -> usize {
    let counts = response.responses.iter().map(|operation| match &operation.response {
        Some(Response::ResponsePut(_)) => 1,
        Some(Response::ResponseDeleteRange(range)) => usize::try_from(range.deleted).unwrap_or(0),
        Some(Response::ResponseRange(_) | Response::ResponseTxn(_)) | None => 0,
    });
    counts.sum()
}
