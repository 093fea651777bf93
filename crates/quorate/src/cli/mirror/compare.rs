//! The comparison of both sides at fixed revisions, with one page of each side in memory.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::fmt;

use bytes::Bytes;
use quorate_client::message::KeyValue;

use super::side::{Side, is_transient};
use super::write::Change;
use super::{OWNER_KEY, Revisions, Stop};
use crate::cli::kv::bulk::pager::Pager;

/// The keys and fields that the mirror keeps equal.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) prefix: &'a str,
    pub(super) revisions: Revisions,
}

impl Scope<'_> {
    pub(super) fn contains(self, key: &[u8]) -> bool {
        key.starts_with(self.prefix.as_bytes())
            && (self.revisions == Revisions::Identical || key != OWNER_KEY.as_bytes())
    }
}

/// A key that differs.
pub(super) struct Difference {
    problem: &'static str,
    /// The change to the target that copies the source's state.
    pub(super) repair: Change,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the key \"{}\" {}", self.repair.key().escape_ascii(), self.problem)
    }
}

/// A pass over both sides in key order.
pub(super) struct Comparison<'a> {
    source: Pages<'a>,
    target: Pages<'a>,
    /// The number of the source's keys that have been compared.
    pub(super) keys: u64,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(source: Pages<'a>, target: Pages<'a>) -> Self {
        Self { source, target, keys: 0 }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Difference>, Stop> {
        loop {
            let order = match (self.source.peek().await?, self.target.peek().await?) {
                (None, None) => return Ok(None),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(source), Some(target)) => source.key.cmp(&target.key),
            };
            let source = self.source.page.pop_front_if(|_| order.is_le());
            let target = self.target.page.pop_front_if(|_| order.is_ge());
            let Some(source) = source else {
                let problem = "exists only in the target";
                return Ok(target.map(|kv| Difference { problem, repair: Change::Delete(kv.key) }));
            };
            self.keys += 1;
            let has_revisions = self.source.scope.revisions == Revisions::Identical;
            let problem = match target {
                None => "is missing in the target",
                Some(target) if target.value != source.value => "has another value",
                Some(target) if target.lease != source.lease => "has another lease",
                Some(target) if has_revisions && target != source => "has other revisions",
                Some(_) => continue,
            };
            // The copies keep a pending repair from holding its whole page in memory.
            let [key, value] = [source.key, source.value].map(|b| Bytes::copy_from_slice(&b));
            let repair = Change::Put { key, value, lease: source.lease };
            return Ok(Some(Difference { problem, repair }));
        }
    }
}

/// The keys of one side at one revision.
pub(super) struct Pages<'a> {
    side: &'a Side,
    revision: i64,
    scope: Scope<'a>,
    page: VecDeque<KeyValue>,
    pager: Pager,
}

impl<'a> Pages<'a> {
    pub(super) fn new(side: &'a Side, revision: i64, scope: Scope<'a>) -> Self {
        let pager = Pager::new(scope.prefix.as_bytes());
        Self { side, revision, scope, page: VecDeque::new(), pager }
    }

    pub(super) async fn peek(&mut self) -> Result<Option<&KeyValue>, Stop> {
        while self.page.is_empty()
            && let Some((start, options)) = self.pager.request()
        {
            match self.side.client.get(start, options.revision(self.revision)).await {
                Ok(response) => {
                    self.pager.on_page(&response);
                    self.page = response.kvs.into();
                    self.page.retain(|kv| self.scope.contains(&kv.key));
                }
                Err(error) if self.pager.is_too_large(&error) => self.pager.shrink(),
                Err(error) if is_transient(&error) => {
                    // The page may have been too large for the timeout.
                    self.pager.shrink();
                    self.side.back_off(&error).await;
                }
                Err(error) => return Err(self.side.stop(error)),
            }
        }
        Ok(self.page.front())
    }
}
