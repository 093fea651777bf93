//! Clients that add random numbers to shared counters.
//!
//! They use the real client, whose sessions must make each retry count once. Its timeout outlasts
//! every fault, so the outcome of each increment is known, and the sums must be exact.
//!
//! Half of the increments are a part of a transaction, which needs the cluster version 0.6.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use quorate_client::message::ResponseHeader;
use quorate_client::message::response_op::Response;
use quorate_client::{
    Choice, Client, Condition, Error, IncrementOptions, Operation, Options, PutOptions, Txn,
};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{RequestOp, TxnIncrement, TxnRequest};
use quorate_proto::v1::TransactRequest;
use quorate_proto::v1::transaction_client::TransactionClient;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::api::is_final;
use super::transfers::parse;
use super::{Load, REQUEST_TIMEOUT};
use crate::check::counters::{Increment, Tally};

/// The prefix of the counters, which are [side keys](super::side).
const PREFIX: &str = "side/counters";

/// The key of the increments that a member must refuse.
const REFUSED: &str = "side/refused";

/// The key that each transaction also sets, with a time to live that outlasts the run.
const RECEIPT: &str = "side/receipt";
const TTL: i64 = 7 * 24 * 3600;

/// The numbers of the counters and of their clients.
const COUNTERS: usize = 2;
const CLIENTS: usize = 3;

/// The time between two increments of a client.
const INTERVAL: Duration = Duration::from_millis(50);

/// The time for which a client retries one increment.
const INCREMENT_TIMEOUT: Duration = Duration::from_hours(1);

/// The progress of the counters.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) phase: Cell<Counting>,
    tallies: RefCell<[Tally; COUNTERS]>,
    /// The last error of an increment, which explains why none succeeds.
    last_error: RefCell<Option<String>>,
}

/// The state of the clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Counting {
    /// The upgrade is not finalized, so each increment in a transaction must fail.
    Refused,
    #[default]
    Allowed,
    /// Each client must stop after its current increment.
    Stopping,
    Stopped,
}

impl Counters {
    /// Returns the number of acknowledged increments.
    pub(crate) fn count(&self) -> usize {
        self.tallies.borrow().iter().map(Tally::count).sum()
    }

    /// Describes the last error, as the context of a wait that has failed.
    pub(crate) fn describe(&self) -> String {
        match &*self.last_error.borrow() {
            Some(error) => format!("the counters, whose last error was '{error}'"),
            None => "the counters".to_owned(),
        }
    }
}

impl Load {
    /// Adds the clients of the counters to `tasks`. Each uses all `urls` in turn.
    pub(crate) fn start_counters(
        self: &Rc<Self>,
        tasks: &mut JoinSet<()>,
        urls: &[String],
        options: Options,
    ) -> Result<()> {
        let options = options.choice(Choice::RoundRobin).request_timeout(INCREMENT_TIMEOUT);
        let clients = (0..CLIENTS).map(|_| Client::connect(urls, options.clone()));
        let clients = clients.collect::<Result<_, _>>()?;

        tasks.spawn_local(self.clone().use_counters(clients));
        Ok(())
    }

    /// Stops the clients. Returns true once all their increments have ended.
    pub(crate) fn stop_counters(&self) -> bool {
        let has_stopped = self.counters.phase.get() == Counting::Stopped;
        if !has_stopped {
            self.counters.phase.set(Counting::Stopping);
        }
        has_stopped
    }

    /// Fails unless each acknowledged increment has counted once. The clients must have stopped.
    pub(crate) async fn check_counters(&self) -> Result<()> {
        let pairs = self.numbered_keys(PREFIX).await?;

        for (number, tally) in (0..).zip(self.counters.tallies.borrow().iter()) {
            let value = pairs.get(&number).map_or(Ok(0), |pair| parse(&pair.value))?;
            tally.check(value).with_context(|| format!("{PREFIX}/{number} is wrong"))?;
        }
        Ok(())
    }

    /// Sends an increment in a transaction before the finalization. Returns true if `member` has
    /// refused it for that reason, and false if a fault has disturbed it.
    pub(crate) async fn refuses_increment(&self, member: usize) -> Result<bool> {
        let increment = TxnIncrement { key: REFUSED.into(), by: 1, ttl: 0 };
        let success = vec![RequestOp { request: Some(Request::RequestIncrement(increment)) }];
        let txn = Some(TxnRequest { success, ..TxnRequest::default() });
        let request = TransactRequest { txn, ..TransactRequest::default() };

        let mut client = TransactionClient::new(self.connections[member].clone());
        match timeout(REQUEST_TIMEOUT, client.run(request)).await {
            Ok(Ok(_)) => bail!("an increment has succeeded before the upgrade was finalized"),
            Ok(Err(status)) if asks_to_finalize(&status) => Ok(true),
            Ok(Err(status)) if is_final(&status) => {
                Err(status).context("the error of an increment does not ask to finalize")
            }
            Ok(Err(_)) | Err(_) => Ok(false),
        }
    }

    async fn use_counters(self: Rc<Self>, clients: Vec<Client>) {
        let result = try_join_all(clients.iter().map(|client| self.count(client))).await;
        self.services.record(result.context("the check of the counters failed"));
        self.counters.phase.set(Counting::Stopped);
    }

    async fn count(&self, client: &Client) -> Result<()> {
        while self.counters.phase.get() != Counting::Stopping {
            let number = fastrand::usize(..COUNTERS);
            let added = self.increment(client, number).await;
            added.with_context(|| format!("at {PREFIX}/{number}"))?;

            sleep(INTERVAL).await;
        }
        Ok(())
    }

    async fn increment(&self, client: &Client, number: usize) -> Result<()> {
        let Counters { phase, tallies, last_error } = &self.counters;
        let known = tallies.borrow()[number].highest();
        let by = fastrand::i64(1..1000);

        let key = format!("{PREFIX}/{number}");
        let is_in_txn = fastrand::bool();
        let added = if is_in_txn {
            add_in_txn(client, key, known, by).await
        } else {
            add(client, key, by).await
        };

        let Added { header, sum } = match added {
            Ok(added) => added,
            Err(error) if error.is_outcome_unknown() => return Err(error.into()),
            // The client promises that nothing was added, and the sums will show if that is false.
            Err(error) => {
                last_error.replace(Some(error.to_string()));
                return Ok(());
            }
        };
        ensure!(
            !is_in_txn || phase.get() != Counting::Refused,
            "an increment has succeeded before the upgrade was finalized"
        );

        let sum = sum.with_context(|| format!("a transaction has not seen the sum {known}"))?;
        let header = header.context("a response has no header")?;
        self.history.borrow_mut().side_revisions.insert(header.revision);
        tallies.borrow_mut()[number].record(Increment { known, by, sum })
    }
}

/// The response to an increment.
struct Added {
    header: Option<ResponseHeader>,
    /// The sum, unless a condition was false.
    sum: Option<i64>,
}

async fn add(client: &Client, key: String, by: i64) -> Result<Added, Error> {
    let ttl = if fastrand::bool() { TTL } else { 0 };
    let response = client.increment(key, by, IncrementOptions::new().ttl(ttl)).await?;
    Ok(Added { header: response.header, sum: Some(response.value) })
}

/// Adds to a counter if it has reached a `known` sum, as it must.
async fn add_in_txn(client: &Client, key: String, known: i64, by: i64) -> Result<Added, Error> {
    let receipt = Operation::put(RECEIPT, "", PutOptions::new().ttl(TTL));
    let txn = Txn::new().when([Condition::at_least(key.clone(), known)]);
    let mut response = client
        .txn(txn.and_then([receipt, Operation::increment(key, by, IncrementOptions::new())]))
        .await?;

    let last = response.responses.pop().and_then(|operation| operation.response);
    let sum =
        if let Some(Response::ResponseIncrement(sum)) = last { Some(sum.value) } else { None };
    Ok(Added { header: response.header, sum })
}

fn asks_to_finalize(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition && status.message().contains("finalize the upgrade")
}
