//! Fills a cluster with a large data set.

use std::time::Duration;

use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::{Cluster, Outcome, VALUE_BYTES, noise, print_line, put};

/// A prime above any number of keys. Its multiples therefore visit each key exactly once.
const SCATTERED_STRIDE: u64 = 2_654_435_761;
const RETRIES_MAX: usize = 10;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A load that puts every key once, in transactions.
#[derive(Clone, Copy)]
pub(crate) struct Fill {
    keys: u64,
    /// The distance between consecutive keys, modulo `keys`.
    stride: u64,
    txn_keys: usize,
    clients: usize,
    value_bytes: usize,
}

impl Fill {
    pub(crate) fn ascending(keys: u64) -> Self {
        Self { keys, stride: 1, txn_keys: 100, clients: 8, value_bytes: VALUE_BYTES }
    }

    pub(crate) fn scattered(keys: u64) -> Self {
        Self { stride: SCATTERED_STRIDE, ..Self::ascending(keys) }
    }

    pub(crate) fn with_revision_per_key(self) -> Self {
        Self { txn_keys: 1, clients: 512, ..self }
    }

    pub(crate) fn with_value_bytes(self, value_bytes: usize) -> Self {
        Self { value_bytes, ..self }
    }

    /// Sends the transactions through these members.
    pub(crate) async fn run(self, cluster: &Cluster, through: &[usize]) -> Outcome<()> {
        let Self { keys, stride, txn_keys, clients, value_bytes } = self;
        let channels: Outcome<Vec<_>> =
            through.iter().map(|member| cluster.lazy(*member)).collect();
        let operation = move |position| {
            let put = PutRequest { value: noise(value_bytes), ..put(position * stride % keys) };
            RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let mut loaders = JoinSet::new();
        for (part, channel) in channels?.into_iter().cycle().take(clients).enumerate() {
            let mut client = KvClient::new(channel);
            loaders.spawn(async move {
                for first in (0..keys).step_by(txn_keys).skip(part).step_by(clients) {
                    let success = (first..keys).take(txn_keys).map(operation).collect();
                    commit(&mut client, TxnRequest { success, ..Default::default() }).await?;
                }
                Outcome::Ok(())
            });
        }
        while let Some(loaded) = loaders.join_next().await {
            loaded??;
        }
        Ok(())
    }
}

/// Sends a transaction with retries, so that one election does not end a long benchmark.
async fn commit(client: &mut KvClient<Channel>, request: TxnRequest) -> Outcome<()> {
    for _ in 0..RETRIES_MAX {
        match client.txn(request.clone()).await {
            Ok(_) => return Ok(()),
            Err(error) => print_line(&format!("a transaction failed: {}", error.message()))?,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Err("the cluster does not accept the data; check the logs of its members".into())
}
