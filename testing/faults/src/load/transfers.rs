//! Transfers of money, with one job for each. Unreliable workers apply them with `Transact`.
//!
//! The history must explain every revision. Each transaction therefore also puts one of the
//! history's keys, and is recorded as that put. A rejected transaction must then leave no trace.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use quorate_proto::ErrorKind;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{AckRequest, NackRequest, TakeRequest, TransactRequest};
use quorate_sim::history::Request;
use tokio::time::{sleep, timeout};

use super::api::{self, Failure};
use super::topics::Session;
use super::{Load, REQUEST_TIMEOUT};
use crate::check::KEYS;
use crate::check::transfers::{Ledger, Transfer};

const TOPIC: &str = "transfers";

/// The prefixes of the keys. They lie outside the range of the history's keys.
const ACCOUNTS: &str = "accounts";
const RECEIPTS: &str = "receipts";

const WORKERS: usize = 4;

/// The number of waiting jobs at which the producer pauses, so that the last ones end soon.
const BACKLOG_MAX: u64 = 20;

/// The time for an acknowledgement.
const ACK_WITHIN_MS: u64 = 1000;

/// The delay of a job that a worker gives back.
const NACK_DELAY_MS: u64 = 300;

/// The progress of the transfers.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    pub(crate) phase: Cell<Phase>,
    /// The number of jobs that the producer has sent.
    pub(crate) sent: Cell<u32>,
    /// The number of transactions that a member has confirmed.
    pub(crate) confirmed: Cell<u64>,
}

/// The state of the producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    Sending,
    /// The producer must stop after its current job.
    Stopping,
    Stopped,
}

/// A transfer that a worker has taken.
#[derive(Clone, Copy, Debug)]
struct Job {
    number: u32,
    delivery: u64,
}

/// The result of one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    Applied,
    DeliveryLost,
    /// An account has changed, or a fault has disturbed the request.
    Failed,
}

impl Load {
    /// Runs the producer and the workers until one fails.
    pub(super) async fn use_transfers(self: Rc<Self>) {
        let result = self.run_transfers().await;
        self.services.record(result.context("the transfers failed"));
    }

    /// Returns true if the producer has stopped, and all its jobs are acknowledged.
    pub(crate) async fn has_finished_transfers(&self) -> Result<bool> {
        if self.transfers.phase.get() != Phase::Stopped {
            return Ok(false);
        }

        let topic = self.topic(TOPIC).await?;
        Ok(topic.length + topic.delayed + topic.in_flight == 0)
    }

    /// Fails unless each job that was sent has been applied exactly once.
    pub(crate) async fn check_transfers(&self) -> Result<()> {
        let mut ledger = Ledger::default();
        for (account, pair) in self.numbered_keys(ACCOUNTS).await? {
            ledger.balances.insert(account, parse(&pair.value)?);
        }
        for (number, pair) in self.numbered_keys(RECEIPTS).await? {
            ledger.receipts.insert(number, pair.version);
        }

        ledger.check(self.transfers.sent.get())
    }

    async fn run_transfers(&self) -> Result<()> {
        let session = Session::new();
        self.create_topic(&session, TOPIC).await?;

        let workers = try_join_all((0..WORKERS).map(|_| self.work()));
        tokio::try_join!(self.produce(&session), workers)?;
        Ok(())
    }

    async fn produce(&self, session: &Session) -> Result<()> {
        while self.transfers.phase.get() == Phase::Sending {
            if BACKLOG_MAX <= self.topic(TOPIC).await?.length {
                continue;
            }

            let number = self.transfers.sent.get() + 1;
            let id = self.append(session, TOPIC, number..number + 1).await?;
            ensure!(id == u64::from(number), "job {number} has received the id {id}");
            self.transfers.sent.set(number);
        }

        self.transfers.phase.set(Phase::Stopped);
        Ok(())
    }

    /// Takes one job after another, and mishandles some of them.
    async fn work(&self) -> Result<()> {
        // Without a session, a lost response abandons its job too.
        let request = TakeRequest {
            topic: TOPIC.into(),
            max: 1,
            ack_within_ms: ACK_WITHIN_MS,
            is_shared: false,
        };
        loop {
            let taken = self.call(async |to| QueueClient::new(to).take(request.clone()).await);
            let Some(message) = taken.await?.into_inner().messages.pop() else { continue };
            let job = Job { number: parse(&message.body)?, delivery: message.delivery };

            match fastrand::u8(..20) {
                // The worker abandons the job.
                0 => {}
                1 => self.give_back(job).await,
                // Another worker may take the job meanwhile. Only one of them may apply it.
                2 | 3 => {
                    let stall_ms = fastrand::u64(ACK_WITHIN_MS..2 * ACK_WITHIN_MS);
                    sleep(Duration::from_millis(stall_ms)).await;
                    self.finish(job).await?;
                }
                // The worker behaves as if it had missed the first response.
                4 => {
                    self.finish(job).await?;
                    self.finish(job).await?;
                }
                5.. => self.finish(job).await?,
            }
        }
    }

    async fn give_back(&self, job: Job) {
        let request = NackRequest {
            topic: TOPIC.into(),
            deliveries: vec![job.delivery],
            delay_ms: NACK_DELAY_MS,
            error: "the worker has failed on purpose".into(),
            ..NackRequest::default()
        };

        // A member may not know the cluster version yet. The delivery then expires instead.
        drop(self.call(async |to| QueueClient::new(to).nack(request.clone()).await).await);
    }

    /// Repeats the transaction with current balances, so that only the delivery can prevent a
    /// second application.
    async fn finish(&self, job: Job) -> Result<()> {
        loop {
            let accounts = self.numbered_keys(ACCOUNTS).await?;
            match self.transact(transaction(job, &accounts)?).await {
                Attempt::Applied => {
                    self.transfers.confirmed.update(|count| count + 1);
                    return Ok(());
                }
                Attempt::DeliveryLost => return Ok(()),
                Attempt::Failed => {}
            }
        }
    }

    /// Sends a transaction once, and records it in the history as a put.
    pub(super) async fn transact(&self, request: TransactRequest) -> Attempt {
        let member = fastrand::usize(..self.members());
        let key = fastrand::u16(..KEYS);
        let value = self.unique_value();
        let put = Request::Put { key, value };
        let index = self.history.borrow_mut().on_invoked(member, self.now(), put);

        let call = api::transact(self.connections[member].clone(), request, key, value);
        let result = timeout(REQUEST_TIMEOUT, call).await.unwrap_or_else(|_| Err(api::timed_out()));

        let attempt = match &result {
            Ok(_) => Attempt::Applied,
            Err(Failure::Rejected(text)) if is_delivery_lost(text) => Attempt::DeliveryLost,
            Err(_) => Attempt::Failed,
        };
        self.history.borrow_mut().on_returned(index, self.now(), result);
        attempt
    }

    /// Reads the keys `PREFIX/NUMBER`, and returns them by their numbers.
    pub(super) async fn numbered_keys(&self, prefix: &str) -> Result<BTreeMap<u32, KeyValue>> {
        let request = RangeRequest {
            key: format!("{prefix}/").into(),
            range_end: format!("{prefix}0").into(),
            ..RangeRequest::default()
        };
        let read = self.call(async |to| {
            KvClient::new(to).max_decoding_message_size(usize::MAX).range(request.clone()).await
        });

        let mut pairs = BTreeMap::new();
        for pair in read.await?.into_inner().kvs {
            let digits = pair.key.get(prefix.len() + 1..).unwrap_or_default();
            let number = parse(digits)?;
            pairs.insert(number, pair);
        }
        Ok(pairs)
    }
}

/// Returns the request that applies and acknowledges a job, unless one of its accounts has changed.
fn transaction(job: Job, accounts: &BTreeMap<u32, KeyValue>) -> Result<TransactRequest> {
    let Transfer { from, to, amount } = Transfer::numbered(job.number);
    let mut txn = TxnRequest::default();

    for (account, change) in [(from, -amount), (to, amount)] {
        let key = format!("{ACCOUNTS}/{account}");
        let pair = accounts.get(&account);
        let revision = pair.map_or(0, |pair| pair.mod_revision);
        let balance: i64 = pair.map_or(Ok(0), |pair| parse(&pair.value))?;

        txn.compare.push(Compare {
            key: key.clone().into(),
            target: CompareTarget::Mod.into(),
            result: CompareResult::Equal.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Compare::default()
        });
        txn.success.push(put(key, (balance + change).to_string()));
    }
    txn.success.push(put(format!("{RECEIPTS}/{}", job.number), String::new()));

    let ack = AckRequest { topic: TOPIC.into(), deliveries: vec![job.delivery] };
    Ok(TransactRequest { txn: Some(txn), acks: vec![ack], appends: Vec::new() })
}

fn put(key: String, value: String) -> RequestOp {
    let request = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    RequestOp { request: Some(request_op::Request::RequestPut(request)) }
}

pub(super) fn parse<T: FromStr>(bytes: &[u8]) -> Result<T> {
    api::number(bytes).with_context(|| format!("no client wrote '{}'", bytes.escape_ascii()))
}

fn is_delivery_lost(text: &str) -> bool {
    ErrorKind::of(text) == Some(ErrorKind::DeliveryLost)
}
