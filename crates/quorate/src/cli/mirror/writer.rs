//! The writes to the target. A *write* is a list of changes that becomes one revision.
//!
//! **Invariant:** a write is confirmed only if it created the target's next revision. If the
//! response does not prove this, the target's history decides.

use std::collections::{BTreeSet, VecDeque};

use futures_util::future::join_all;
use quorate_client::message::TxnResponse;
use quorate_client::message::response_op::Response;
use quorate_client::{Code, DeleteOptions, Error, ErrorKind, Txn};

use super::leases::Leases;
use super::side::{Side, is_transient};
use super::write::{Bulk, OPERATIONS_MAX, guard};
use super::{Failure, Stop};
use crate::cli::kv::bulk::change::{Change, exceeds_limit};

/// The maximum number of writes in flight.
pub(super) const WINDOW_MAX: usize = 64;

/// The only writer of the target, which accounts for each of its revisions.
pub(super) struct Writer<'a> {
    target: &'a Side,
    pub(super) leases: Leases<'a>,
    /// The target's revision after the last applied write.
    pub(super) revision: i64,
    /// The put of [`super::OWNER_KEY`], if the target is a plain copy.
    pub(super) owner: Option<Change>,
    /// The writes that are not yet applied. The first one must create the next revision.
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
            // A lease may have expired in the target since the previous attempt.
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
        if revision == self.revision {
            return Ok(());
        }

        // No revision consists of zero changes, so this reports the foreign write or the loss.
        self.confirm(&[]).await
    }

    /// Adds the owner key to a write. If the write is full, a second write sets that key.
    fn with_owner(&self, mut write: Vec<Change>) -> Vec<Vec<Change>> {
        let Some(owner) = self.owner.clone() else { return vec![write] };
        if write.len() >= OPERATIONS_MAX {
            return vec![write, vec![owner]];
        }

        write.insert(0, owner);
        vec![write]
    }

    /// Sends several writes at once, so that the target can commit them together.
    async fn send_window(&mut self) -> Result<(), Stop> {
        let client = &self.target.client;
        let txns = self.window_txns();
        let results = join_all(txns.into_iter().map(|txn| client.txn(txn))).await;

        for (position, result) in results.into_iter().enumerate() {
            let is_applied = self.on_result(result).await?;
            if !is_applied {
                // This write and the later ones stay in the queue, and are sent again.
                self.window = position + 1;
                return Ok(());
            }
        }

        self.window = WINDOW_MAX.min(self.window * 2);
        Ok(())
    }

    /// Returns the transactions for the leading writes that may be in flight together.
    fn window_txns(&self) -> Vec<Txn> {
        let mut txns = Vec::new();
        let mut put_keys = BTreeSet::new();
        let mut previous: &[Change] = &[];

        // Each write creates one revision, so `revision` is the one that precedes the write.
        for (write, revision) in self.queue.iter().take(self.window).zip(self.revision..) {
            // Conditions cannot distinguish the states before a key's put and after its deletion.
            let undoes_put =
                write.iter().any(|change| !change.is_put() && put_keys.contains(change.key()));
            // `send_bulk` sends such a write on its own, once it is the first of the queue.
            let is_bulk = write.len() > OPERATIONS_MAX;
            if undoes_put || is_bulk {
                break;
            }

            let operations = write.iter().map(Change::operation);
            txns.push(guard(write, previous, revision).and_then(operations));

            put_keys.extend(write.iter().filter(|change| change.is_put()).map(Change::key));
            previous = write;
        }

        txns
    }

    /// Sends the first write, which has more changes than a transaction can list. The write leaves
    /// the queue once it is confirmed.
    async fn send_bulk(&mut self) -> Result<(), Stop> {
        let target = self.target;
        let write = &self.queue[0];
        let bulk = Bulk::plan(target, self.revision, write).await?;

        // Conditions cannot cover all these keys, so the request needs an unchanged target. If the
        // target has changed, an earlier attempt may have succeeded, which its history will show.
        let is_unchanged = target.header().await?.revision == self.revision;
        if is_unchanged {
            match bulk {
                Bulk::Revoke(id) => target.revoke(id).await?,
                Bulk::Delete { start, end } => {
                    let options = DeleteOptions::new().until(end);
                    target
                        .call(async |client| client.delete(start.clone(), options.clone()).await)
                        .await?;
                }
                Bulk::Txn(operations) => {
                    let txn = guard(write, &[], self.revision).and_then(operations);
                    let result = target.client.txn(txn).await;

                    // A write that is not applied stays in the queue, and is sent again.
                    self.on_result(result).await?;
                    return Ok(());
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
            Err(error) => {
                self.on_error(error).await?;
                return Ok(false);
            }
        };

        // If the request has overtaken its predecessor, it must be sent again. A request that was
        // sent on its own has no predecessor, so the target may then have lost revisions.
        let revision = response.header.unwrap_or_default().revision;
        let was_early = !response.succeeded && revision < self.revision;
        if was_early {
            let was_only_write = self.window == 1;
            if was_only_write {
                self.check().await?;
            }
            return Ok(false);
        }

        // An unexpected response may mean a repeated request or a foreign write. Only the target's
        // history can distinguish the two.
        let write = &self.queue[0];
        let is_proven = revision == self.revision + 1 && changed_keys(&response) == write.len();
        if !is_proven {
            self.confirm(write).await?;
        }

        self.advance();
        Ok(true)
    }

    /// Records that the first write has created the target's next revision.
    fn advance(&mut self) {
        self.queue.pop_front();
        self.revision += 1;
    }

    /// Prepares another attempt of the first write, or fails if no attempt can succeed.
    async fn on_error(&mut self, error: Error) -> Result<(), Stop> {
        if exceeds_limit(&error) || error.kind() == Some(ErrorKind::DuplicateKey) {
            return self.split(&error);
        }

        if is_transient(&error) {
            self.target.back_off(&error).await;
            return Ok(());
        }

        // The target has lost a lease. After the refresh, the next attempt grants it again.
        if error.code() == Some(Code::NotFound) {
            self.leases.refresh().await?;
            return Ok(());
        }

        Err(self.target.stop(error))
    }

    /// Replaces the first write by its halves. Only a plain copy may have extra revisions.
    fn split(&mut self, error: &Error) -> Result<(), Stop> {
        // The owner key is removed here, because each half receives its own.
        let mut changes = self.queue.pop_front().unwrap_or_default();
        changes.retain(|change| Some(change) != self.owner.as_ref());

        let can_split = self.owner.is_some() && changes.len() >= 2;
        if !can_split {
            let text = format!(
                "a write of the source exceeds the target's limits: {error}; raise --max-txn-ops \
                 and --max-request-bytes on the target, and start the mirror again"
            );
            return Err(Failure::new(text).into());
        }

        tracing::warn!(%error, keys = changes.len(), "splitting a write that exceeds a limit");
        let second_half = changes.split_off(changes.len() / 2);
        let mut writes = self.with_owner(changes);
        writes.extend(self.with_owner(second_half));

        for write in writes.into_iter().rev() {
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

        let found = match self.read_next_revision().await {
            Ok(found) => found,
            // A new copy cannot help here, because it might replace a foreign write.
            Err(Stop::Compacted) => {
                let problem = format!("the target's revision {next} is unverified and compacted");
                return Err(Stop::different(&problem));
            }
            Err(stop) => return Err(stop),
        };

        // A revision has at least one change. The first one serves as the example in the message.
        if let Some(change) = found.first()
            && found != write
        {
            return Err(Stop::different(&format!(
                "another client or an expired lease changed the key \"{}\" in the target at \
                 revision {next}",
                change.key().escape_ascii()
            )));
        }
        Ok(())
    }

    /// Returns the changes of the target's revision that follows the last applied write.
    async fn read_next_revision(&self) -> Result<Vec<Change>, Stop> {
        let mut watch = self.target.watch_after(self.revision).await?;
        let changes = watch.next().await.map_err(|error| self.target.stop(error))?;

        Ok(changes.events.into_iter().map(Change::of).collect())
    }
}

/// Returns the number of keys that a transaction has put or deleted.
fn changed_keys(response: &TxnResponse) -> usize {
    let counts = response.responses.iter().map(|operation| match &operation.response {
        Some(Response::ResponsePut(_)) => 1,
        Some(Response::ResponseDeleteRange(range)) => usize::try_from(range.deleted).unwrap_or(0),
        Some(Response::ResponseRange(_) | Response::ResponseTxn(_)) | None => 0,
    });
    counts.sum()
}
