//! The *side keys*, which begin with `side/`: the counters, and the keys with a TTL.
//!
//! The history has no model of them, but must explain every revision. It therefore lists the
//! revisions that have changed a side key. No such revision changes any other key.

use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::mvccpb::KeyValue;
use tokio::time::timeout;

use super::{Load, REQUEST_TIMEOUT};

impl Load {
    /// Lists a revision in the history if it has changed a side key. Returns `None` if `member`
    /// does not answer.
    pub(super) async fn resolve_side_keys(&self, member: usize, revision: i64) -> Option<()> {
        let before = self.side_keys(member, revision - 1).await?;
        let after = self.side_keys(member, revision).await?;

        if before != after {
            self.history.borrow_mut().side_revisions.insert(revision);
        }
        Some(())
    }

    async fn side_keys(&self, member: usize, revision: i64) -> Option<Vec<KeyValue>> {
        let request = RangeRequest {
            key: "side/".into(),
            range_end: "side0".into(),
            revision,
            ..RangeRequest::default()
        };

        let mut client = KvClient::new(self.connections[member].clone());
        let Ok(Ok(response)) = timeout(REQUEST_TIMEOUT, client.range(request)).await else {
            return None;
        };
        Some(response.into_inner().kvs)
    }
}
