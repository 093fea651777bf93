//! Responses whose values are read in a separate step.
//!
//! The first step finds the pairs, and reads no file. The caller then knows the size of the missing
//! values. It can reserve memory for them, and load them on a thread that may block.

use std::sync::Arc;

use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{RangeResponse, TxnResponse};
use quorate_proto::mvccpb::KeyValue;

use crate::Error;
use crate::mvcc::version::Version;
use crate::shared::Shared;
use crate::shared::load::{Loader, TryLoad, try_load};
use crate::values::files::ValueFiles;

/// The pairs of a response that still lack their values.
#[derive(Debug, Default)]
pub(crate) struct Stubs {
    /// The number of pairs in the finished ranges of the response.
    pairs: usize,
    list: Vec<Stub>,
}

#[derive(Debug)]
struct Stub {
    /// The number of the pair, among those of all ranges.
    pair: usize,
    /// The stub, which becomes the whole version once it is loaded.
    version: Version,
}

impl Stubs {
    /// Records that the pair with this number in the current range lacks its value.
    pub(crate) fn push(&mut self, pair: usize, version: Version) {
        self.list.push(Stub { pair: self.pairs + pair, version });
    }

    /// Finishes the current range, which has this number of pairs.
    pub(crate) fn end_range(&mut self, pairs: usize) {
        self.pairs += pairs;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns each stub with the number of its pair, in the order of the response.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &Version)> {
        self.list.iter().map(|stub| (stub.pair, &stub.version))
    }
}

/// A response with pairs.
pub trait HasPairs {
    /// Visits the pairs of all ranges, in order.
    fn for_each_pair(&mut self, visit: &mut dyn FnMut(&mut KeyValue));
}

impl HasPairs for RangeResponse {
    fn for_each_pair(&mut self, visit: &mut dyn FnMut(&mut KeyValue)) {
        self.kvs.iter_mut().for_each(visit);
    }
}

impl HasPairs for TxnResponse {
    fn for_each_pair(&mut self, visit: &mut dyn FnMut(&mut KeyValue)) {
        for operation in &mut self.responses {
            match &mut operation.response {
                Some(Response::ResponseRange(range)) => range.for_each_pair(visit),
                Some(Response::ResponseTxn(txn)) => txn.for_each_pair(visit),
                // Skip the pairs of writes, whose values are always loaded.
                Some(
                    Response::ResponsePut(_)
                    | Response::ResponseIncrement(_)
                    | Response::ResponseDeleteRange(_),
                )
                | None => {}
            }
        }
    }
}

/// The response to a read, without the values that are in files. It pins no history, but keeps the
/// files open, so a later compaction does not affect it.
#[derive(Debug)]
#[must_use = "the response is available only after its values are loaded"]
pub struct Unloaded<T> {
    response: T,
    /// The work that remains, unless the response is complete.
    missing: Option<Box<Missing>>,
}

#[derive(Debug)]
struct Missing {
    stubs: Vec<Stub>,
    shared: Arc<Shared>,
    files: Arc<ValueFiles>,
}

impl<T: HasPairs> Unloaded<T> {
    /// Combines a response with its stubs. `files` is called only if there are any.
    pub(crate) fn new(
        response: T,
        stubs: Stubs,
        shared: &Arc<Shared>,
        files: impl FnOnce() -> Arc<ValueFiles>,
    ) -> Self {
        if stubs.is_empty() {
            return Self { response, missing: None };
        }

        let missing = Missing { stubs: stubs.list, shared: Arc::clone(shared), files: files() };
        Self { response, missing: Some(Box::new(missing)) }
    }

    /// Returns the response, in which the values from files are still empty.
    pub fn peek(&self) -> &T {
        &self.response
    }

    /// Returns the memory that the values from files need, in bytes. It is 0 without such values.
    pub fn bytes(&self) -> usize {
        let stubs = self.missing.iter().flat_map(|missing| &missing.stubs);
        stubs.map(|stub| stub.version.record_bytes()).sum()
    }

    /// Loads the values that need no wait for the disk, from the cache and from the page cache.
    /// Decompresses at most `block_bytes_max`. Returns true if [`Self::load`] now needs no file.
    pub fn try_load(&mut self, block_bytes_max: usize) -> bool {
        let Some(missing) = &mut self.missing else { return true };
        let Missing { stubs, shared, files } = &mut **missing;
        let mut progress = TryLoad::new(block_bytes_max);

        for Stub { version, .. } in stubs.iter_mut().filter(|stub| stub.version.is_stub()) {
            let Some(loaded) = try_load(shared, files, version, &mut progress) else {
                return false;
            };
            *version = loaded;
        }
        true
    }

    /// Returns the complete response. This may block on the disk.
    ///
    /// # Errors
    /// Fails with [`Error::Unreadable`] if a file is damaged.
    pub fn load(self) -> Result<T, Error> {
        let Self { mut response, missing } = self;
        let Some(missing) = missing else { return Ok(response) };
        let Missing { mut stubs, shared, files } = *missing;

        // Load the values in revision order, which is their order in the files. Each block is then
        // read only once.
        let mut loader = Loader::for_request();
        stubs.sort_by_key(|stub| stub.version.revision());
        for Stub { version, .. } in &mut stubs {
            *version = loader.load(&shared, &files, version)?;
        }

        stubs.sort_unstable_by_key(|stub| stub.pair);
        let mut loaded = stubs.into_iter().peekable();
        let mut number = 0;
        response.for_each_pair(&mut |pair| {
            if let Some(Stub { version, .. }) = loaded.next_if(|stub| stub.pair == number) {
                *pair = version.key_value(&version.metadata());
            }
            number += 1;
        });

        Ok(response)
    }
}
