//! Range requests that are read in chunks, for etcd's `RangeStream`.

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_proto::mvccpb::KeyValue;

use crate::mvcc::leaf::Visitor;
use crate::mvcc::span::Span;
use crate::mvcc::version::Version;
use crate::ops::range::{header, limit};
use crate::shared::unloaded::Stubs;
use crate::{Error, Reader, Unloaded};

/// A position in a range at one revision. It returns the keys in order, and ignores filters.
///
/// A cursor pins nothing between chunks, so a stalled client cannot retain compacted history.
#[derive(Clone, Debug)]
pub struct RangeCursor {
    /// The unread part of the range.
    request: RangeRequest,
    /// The store's revision when the read began.
    header_revision: i64,
    /// The number of pairs in earlier chunks.
    returned: usize,
}

impl RangeCursor {
    /// Starts a read. Unless the request names a revision, it reads the current one.
    pub fn new(reader: &Reader, mut request: RangeRequest) -> Self {
        let header_revision = reader.revision();
        if request.revision <= 0 {
            request.revision = header_revision;
        }
        Self { request, header_revision, returned: 0 }
    }

    /// Returns the next chunk, and a cursor for the rest, if any. A chunk ends with the pair that
    /// reaches `bytes`. Only the last chunk has a header, `more` and `count`.
    ///
    /// # Errors
    /// Fails if the revision is in the future, or has been compacted.
    pub fn read(
        mut self,
        reader: &Reader,
        bytes: usize,
    ) -> Result<(Unloaded<RangeResponse>, Option<Self>), Error> {
        let view = reader.view();
        let request = &self.request;
        let revision = view.status().revision_to_read(request.revision)?;

        // Allow at least one byte, so that each chunk has a pair. Otherwise the cursor would never
        // advance.
        let mut chunk = Chunk {
            keys_only: request.keys_only,
            pairs_max: if request.count_only { 0 } else { limit(request) - self.returned },
            bytes_left: bytes.max(1),
            ..Chunk::default()
        };
        view.context().scan(&Span::new(&request.key, &request.range_end), revision, &mut chunk);
        self.returned += chunk.pairs.len();

        if let Some(key) = chunk.next_key {
            self.request.key = key;
            let response = RangeResponse { kvs: chunk.pairs, ..Default::default() };
            return Ok((view.unloaded(response, chunk.stubs), Some(self)));
        }

        // Report `more` and `count` for the whole range, because clients merge the chunks into one
        // response.
        let last = RangeResponse {
            header: header(self.header_revision),
            kvs: chunk.pairs,
            more: 0 < chunk.omitted && !request.count_only,
            count: i64::try_from(self.returned + chunk.omitted).unwrap_or(i64::MAX),
        };
        Ok((view.unloaded(last, chunk.stubs), None))
    }
}

/// A visitor that collects one chunk.
#[derive(Default)]
struct Chunk {
    keys_only: bool,
    pairs_max: usize,
    bytes_left: usize,
    pairs: Vec<KeyValue>,
    stubs: Stubs,
    /// The first key of the next chunk.
    next_key: Option<Bytes>,
    /// The number of keys that follow the request's limit.
    omitted: usize,
}

impl Visitor for Chunk {
    fn visit(&mut self, version: &Version) -> ControlFlow<()> {
        let metadata = version.metadata();
        if self.bytes_left == 0 {
            self.next_key = Some(version.key_only(&metadata).key);
            return ControlFlow::Break(());
        }

        if version.is_stub() && !self.keys_only {
            self.stubs.push(self.pairs.len(), version.clone());
        }

        let has_value = !self.keys_only && !version.is_stub();
        let pair =
            if has_value { version.key_value(&metadata) } else { version.key_only(&metadata) };
        let value_bytes = if self.keys_only { 0 } else { version.value_len_in(&metadata) };
        let bytes = pair.key.len() + value_bytes + Reader::PAIR_BYTES;
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.pairs.push(pair);
        ControlFlow::Continue(())
    }

    fn counts_only(&self) -> bool {
        self.pairs_max <= self.pairs.len()
    }

    fn count(&mut self, keys: usize) {
        self.omitted += keys;
    }
}
