//! The unit in which `revert`, `import` and `mirror` write.

use bytes::Bytes;
use quorate_client::message::{Event, EventType};
use quorate_client::{DeleteOptions, Error, ErrorKind, Operation, PutOptions};

/// The errors with which etcd and quorate reject a request for its size.
const LIMIT_ERRORS: [ErrorKind; 5] = [
    ErrorKind::TooManyOps,
    ErrorKind::RequestTooLarge,
    ErrorKind::TooLargeToReceive,
    ErrorKind::TooLargeToSend,
    ErrorKind::TooLargeToForward,
];

/// A put or a deletion of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cli) enum Change {
    Put { key: Bytes, value: Bytes, lease: i64 },
    Delete(Bytes),
}

impl Change {
    /// Returns the change that causes this event.
    pub(in crate::cli) fn of(event: Event) -> Self {
        let kind = event.r#type();
        let kv = event.kv.unwrap_or_default();

        match kind {
            EventType::Put => Self::Put { key: kv.key, value: kv.value, lease: kv.lease },
            EventType::Delete => Self::Delete(kv.key),
        }
    }

    pub(in crate::cli) fn key(&self) -> &Bytes {
        let (Self::Put { key, .. } | Self::Delete(key)) = self;
        key
    }

    pub(in crate::cli) fn is_put(&self) -> bool {
        matches!(self, Self::Put { .. })
    }

    /// Returns the lease to which this change attaches its key, if there is one.
    pub(in crate::cli) fn lease(&self) -> Option<i64> {
        match self {
            Self::Put { lease: 0, .. } | Self::Delete(_) => None,
            Self::Put { lease, .. } => Some(*lease),
        }
    }

    /// Returns the combined size of the key and the value.
    pub(in crate::cli) fn bytes(&self) -> usize {
        match self {
            Self::Put { key, value, .. } => key.len() + value.len(),
            Self::Delete(key) => key.len(),
        }
    }

    pub(in crate::cli) fn operation(&self) -> Operation {
        match self.clone() {
            Self::Put { key, value, lease } => {
                Operation::put(key, value, PutOptions::new().lease(lease))
            }
            Self::Delete(key) => Operation::delete(key, DeleteOptions::new()),
        }
    }
}

/// Returns true if a smaller request could succeed.
pub(in crate::cli) fn exceeds_limit(error: &Error) -> bool {
    error.kind().is_some_and(|kind| LIMIT_ERRORS.contains(&kind))
}
