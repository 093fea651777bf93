//! Helpers that compare a watcher's events with the model.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb::KeyValue;
use quorate_store::{Event, Watcher};

use super::naive::Model;
use crate::requests::{key, range_end};

/// Generates the `key` and `range_end` of a request.
pub(crate) fn span() -> impl Strategy<Value = (Bytes, Bytes)> {
    (prop_oneof![2 => Just(Bytes::from_static(b"\0")), 5 => key()], range_end())
}

/// Returns all available events of a watcher, read in batches.
pub(crate) fn read_all(
    watcher: &mut Watcher,
    batch_size: usize,
    revision: i64,
) -> Result<Vec<Event>, TestCaseError> {
    let mut events = Vec::new();
    loop {
        let changes =
            watcher.next(batch_size).map_err(|error| TestCaseError::fail(error.to_string()))?;
        prop_assert!(changes.events.len() <= batch_size);
        prop_assert!(changes.through.is_some() || changes.events.len() == batch_size);
        events.extend(changes.events);
        if let Some(through) = changes.through {
            prop_assert_eq!(through, revision);
            return Ok(events);
        }
    }
}

/// A copy of a key range that is updated only from events.
pub(crate) struct Image {
    request: RangeRequest,
    pairs: BTreeMap<Bytes, KeyValue>,
}

impl Image {
    pub(crate) fn new(key: Bytes, range_end: Bytes) -> Self {
        let request = RangeRequest { key, range_end, ..RangeRequest::default() };
        Self { request, pairs: BTreeMap::new() }
    }

    /// Applies the events of one command, and compares the result with the model.
    pub(crate) fn apply(&mut self, events: &[Event], model: &Model) -> Result<(), TestCaseError> {
        for event in events {
            prop_assert_eq!(event.revision(), model.revision());
            match event {
                Event::Put(pair) => {
                    self.pairs.insert(pair.key.clone(), pair.clone());
                }
                Event::Delete { key, .. } => {
                    prop_assert!(self.pairs.remove(key).is_some(), "{:?} was not there", key);
                }
            }
        }
        let expected = model.range(&self.request).map(|response| response.kvs);
        prop_assert_eq!(Ok(self.pairs.values().cloned().collect()), expected);
        Ok(())
    }
}
