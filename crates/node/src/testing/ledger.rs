//! The comparison of the replies of a test cluster's members.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_replica::typed::{Order, Witness};

/// The record of the replies and of the first divergence, which all members share.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    findings: Arc<Mutex<Findings>>,
}

#[derive(Debug, Default)]
struct Findings {
    /// The hash of the first reply at each index, for each treatment of the order.
    replies: BTreeMap<(u64, Order), u64>,
    divergence: Option<String>,
}

impl Ledger {
    /// Returns the description of the first divergence, if any.
    pub(super) fn divergence(&self) -> Option<String> {
        self.findings.lock().divergence.clone()
    }
}

impl Witness for Ledger {
    fn agrees(&mut self, index: u64, order: Order, reply: u64) -> bool {
        let first_reply = *self.findings.lock().replies.entry((index, order)).or_insert(reply);
        first_reply == reply
    }

    fn on_divergence(&mut self, description: &str) {
        self.findings.lock().divergence.get_or_insert_with(|| description.to_owned());
    }
}
