//! Helpers that compare a watcher's events with the model.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};

use super::naive::Model;
use crate::requests::{key, range_end};

/// Generates the `key` and `range_end` of a request.
pub(crate) fn span() -> impl Strategy<Value = (Bytes, Bytes)> {
    (prop_oneof![2 => Just(Bytes::from_static(b"\0")), 5 => key()], range_end())
        .prop_filter("the range is empty", |(key, end)| key < end || end[..] <= [0][..])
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
            let pair = event.kv.clone().unwrap();
            prop_assert_eq!(pair.mod_revision, model.revision());
            let previous = match event.r#type() {
                EventType::Put => self.pairs.insert(pair.key.clone(), pair),
                EventType::Delete => Some(self.pairs.remove(&pair.key).expect("the key existed")),
            };
            prop_assert_eq!(&event.prev_kv, &previous);
        }

        let expected = model.range(&self.request).map(|response| response.kvs);
        prop_assert_eq!(Ok(self.pairs.values().cloned().collect()), expected);
        Ok(())
    }
}
