//! Clients that add random numbers to shared counters.
//!
//! They use the real client, whose sessions must make each retry count once. Its timeout outlasts
//! every fault, so the outcome of each increment is known, and the sums must be exact.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use quorate_client::{Choice, Client, Options};
use quorate_proto::v1::IncrementRequest;
use quorate_proto::v1::counter_client::CounterClient;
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
    /// The upgrade is not finalized, so each increment must fail.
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

    /// Sends one increment before the finalization. Returns true if `member` has refused it for
    /// that reason, and false if a fault has disturbed it.
    pub(crate) async fn refuses_increment(&self, member: usize) -> Result<bool> {
        let mut client = CounterClient::new(self.connections[member].clone());
        let request = IncrementRequest { key: REFUSED.into(), by: 1, ttl: 0 };

        match timeout(REQUEST_TIMEOUT, client.increment(request)).await {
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

        let response = match client.increment(format!("{PREFIX}/{number}"), by).await {
            Ok(response) => response,
            Err(error) if error.is_outcome_unknown() => return Err(error.into()),
            // The client promises that nothing was added, and the sums will show if that is false.
            Err(error) => {
                last_error.replace(Some(error.to_string()));
                return Ok(());
            }
        };
        ensure!(
            phase.get() != Counting::Refused,
            "an increment has succeeded before the upgrade was finalized"
        );

        let header = response.header.context("a response has no header")?;
        self.history.borrow_mut().side_revisions.insert(header.revision);
        tallies.borrow_mut()[number].record(Increment { known, by, sum: response.value })
    }
}

fn asks_to_finalize(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition && status.message().contains("finalize the upgrade")
}
