//! The unit in which `revert` and `import` write.

use bytes::Bytes;
use quorate_client::{DeleteOptions, Operation, PutOptions};

/// A put or a deletion of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Put { key: Bytes, value: Bytes, lease: i64 },
    Delete(Bytes),
}

impl Change {
    pub(super) fn key(&self) -> &Bytes {
        let (Self::Put { key, .. } | Self::Delete(key)) = self;
        key
    }

    /// Returns the combined size of the key and the value.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Put { key, value, .. } => key.len() + value.len(),
            Self::Delete(key) => key.len(),
        }
    }

    pub(super) fn operation(&self) -> Operation {
        match self.clone() {
            Self::Put { key, value, lease } => {
                Operation::put(key, value, PutOptions::new().lease(lease))
            }
            Self::Delete(key) => Operation::delete(key, DeleteOptions::new()),
        }
    }
}
