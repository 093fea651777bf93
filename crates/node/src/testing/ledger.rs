//! The comparison of the replies of a test cluster's members.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate_raft::Index;
use quorate_replica::typed::Witness;

use crate::lock;

/// A handle to the findings of all members.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger(Arc<Mutex<Findings>>);

#[derive(Debug, Default)]
struct Findings {
    /// The hash of the first reply at each index.
    replies: BTreeMap<Index, u64>,
    divergence: Option<String>,
}

impl Ledger {
    /// Returns the description of the first divergence, if any.
    pub(super) fn divergence(&self) -> Option<String> {
        lock(&self.0).divergence.clone()
    }
}

impl Witness for Ledger {
    fn agrees(&mut self, index: Index, reply: u64) -> bool {
        *lock(&self.0).replies.entry(index).or_insert(reply) == reply
    }

    fn on_divergence(&mut self, description: &str) {
        lock(&self.0).divergence.get_or_insert_with(|| description.to_owned());
    }
}
