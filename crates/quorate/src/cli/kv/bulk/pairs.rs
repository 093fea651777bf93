//! The paged reading of a prefix, and the comparison of two such passes.

use std::cmp::Ordering;
use std::collections::VecDeque;

use bytes::Bytes;
use quorate_client::message::{KeyValue, RangeResponse};
use quorate_client::{Client, Error};

use super::change::Change;
use super::pager::{PageRequest, Pager};

/// The keys of a prefix at one revision, in key order. Only one page is in memory.
pub(in crate::cli::kv) struct Pairs<'a> {
    client: &'a Client,
    /// The revision. If it is 0, the first page sets it to the current one.
    pub(in crate::cli::kv) revision: i64,
    /// The requests for further pages. It is `None` if all pairs were loaded in advance.
    pager: Option<Pager>,
    /// The pairs that have been read, but not yet returned.
    page: VecDeque<KeyValue>,
}

impl<'a> Pairs<'a> {
    pub(in crate::cli::kv) fn of_prefix(client: &'a Client, prefix: &[u8], revision: i64) -> Self {
        Self { client, revision, pager: Some(Pager::new(prefix)), page: VecDeque::new() }
    }

    /// Returns the pairs of a complete response.
    pub(in crate::cli::kv) fn of_response(client: &'a Client, response: RangeResponse) -> Self {
        let revision = response.header.unwrap_or_default().revision;
        Self { revision, ..Self::loaded(client, response.kvs) }
    }

    /// Returns pairs that have already been read.
    pub(super) fn loaded(client: &'a Client, pairs: Vec<KeyValue>) -> Self {
        Self { client, revision: 0, pager: None, page: pairs.into() }
    }

    /// Continues pairs that were [loaded](Self::loaded) with the result of `read`, once they are
    /// used up.
    pub(super) fn refill<E>(
        &mut self,
        read: impl FnOnce() -> Result<Vec<KeyValue>, E>,
    ) -> Result<(), E> {
        if self.page.is_empty() {
            self.page = read()?.into();
        }
        Ok(())
    }

    pub(in crate::cli::kv) async fn next(&mut self) -> Result<Option<KeyValue>, Error> {
        self.peek().await?;
        Ok(self.page.pop_front())
    }

    /// Returns the next pair without removing it. If the page is used up, it reads another one.
    async fn peek(&mut self) -> Result<Option<&KeyValue>, Error> {
        // A range can be empty even though later ranges have keys.
        while self.page.is_empty() {
            let Some(pager) = &mut self.pager else { break };
            let Some(PageRequest { start, options }) = pager.request() else { break };

            match self.client.get(start, options.revision(self.revision)).await {
                Ok(response) => {
                    // All later pages must show the same state as the first one.
                    let is_revision_open = self.revision == 0;
                    if is_revision_open {
                        self.revision = response.header.unwrap_or_default().revision;
                    }

                    pager.on_page(&response);
                    self.page = response.kvs.into();
                }
                // The next iteration requests a smaller page.
                Err(error) if pager.is_too_large(&error) => pager.shrink(),
                Err(error) => return Err(error),
            }
        }

        Ok(self.page.front())
    }
}

/// A pass over two states in key order. The target is the state that should equal the source.
pub(super) struct Comparison<'a> {
    pub(super) source: Pairs<'a>,
    pub(super) target: Pairs<'a>,
}

/// One key in both states. At least one of them has it.
pub(super) struct Versions {
    pub(super) source: Option<KeyValue>,
    pub(super) target: Option<KeyValue>,
}

/// A failed read of a comparison.
pub(super) enum ReadError {
    Source(Error),
    Target(Error),
}

impl Comparison<'_> {
    /// Returns the next key, whether or not it differs.
    pub(super) async fn next(&mut self) -> Result<Option<Versions>, ReadError> {
        let source = self.source.peek().await.map_err(ReadError::Source)?;
        let target = self.target.peek().await.map_err(ReadError::Target)?;

        let order = match (source, target) {
            (None, None) => return Ok(None),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(source), Some(target)) => source.key.cmp(&target.key),
        };

        // Only the state with the smaller key advances. If the keys are equal, both do.
        Ok(Some(Versions {
            source: self.source.page.pop_front_if(|_| order.is_le()),
            target: self.target.page.pop_front_if(|_| order.is_ge()),
        }))
    }
}

impl Versions {
    fn key(&self) -> &[u8] {
        let pair = self.source.as_ref().or(self.target.as_ref());
        pair.map_or(&[], |pair| &pair.key)
    }

    /// Returns true if both states have the key with the same value and lease.
    pub(super) fn are_equal(&self) -> bool {
        let (Some(source), Some(target)) = (&self.source, &self.target) else { return false };
        source.value == target.value && source.lease == target.lease
    }

    /// Returns the change that makes the target's key equal to the source's.
    pub(super) fn repair(&self) -> Change {
        // The copies keep a pending change from holding its whole page in memory.
        let key = Bytes::copy_from_slice(self.key());
        match &self.source {
            Some(KeyValue { value, lease, .. }) => {
                Change::Put { key, value: Bytes::copy_from_slice(value), lease: *lease }
            }
            None => Change::Delete(key),
        }
    }
}
