//! Requests to one of the two clusters, which are retried for as long as it is unavailable.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use quorate_client::message::ResponseHeader;
use quorate_client::{Client, Code, Endpoint, Error, ErrorKind, RangeOptions, Watch, WatchOptions};
use tokio::time::{Instant, sleep};

use super::{Failure, OWNER_KEY, Stop};

/// The pause before a request is repeated.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The minimum time between two warnings that a side is unavailable.
const WARNING_INTERVAL: Duration = Duration::from_secs(5);

/// The codes of rejections after which the same request may succeed.
const TRANSIENT_CODES: [Code; 4] =
    [Code::Unavailable, Code::Unknown, Code::DeadlineExceeded, Code::Cancelled];

/// The source or the target.
pub(super) struct Side {
    name: &'static str,
    pub(super) client: Client,
    warned_at: Cell<Option<Instant>>,
}

impl Side {
    pub(super) fn new(name: &'static str, client: Client) -> Self {
        Self { name, client, warned_at: Cell::new(None) }
    }

    /// Repeats an idempotent request until the cluster answers it.
    pub(super) async fn retry<T>(
        &self,
        request: impl AsyncFn(&Client) -> Result<T, Error>,
    ) -> Result<T, Error> {
        loop {
            match request(&self.client).await {
                Err(error) if is_transient(&error) => self.back_off(&error).await,
                result => return result,
            }
        }
    }

    /// Like [`Self::retry`], for a request whose rejection ends the step.
    pub(super) async fn call<T>(
        &self,
        request: impl AsyncFn(&Client) -> Result<T, Error>,
    ) -> Result<T, Stop> {
        self.retry(request).await.map_err(|error| self.stop(error))
    }

    /// Waits before a request is repeated. Fails if the error would recur.
    pub(super) async fn prepare_retry(&self, error: Error) -> Result<(), Stop> {
        if !is_transient(&error) {
            return Err(self.stop(error));
        }

        self.back_off(&error).await;
        Ok(())
    }

    /// Warns of a transient error, and pauses before the next attempt.
    pub(super) async fn back_off(&self, error: &Error) {
        let is_warning_due = self.warned_at.get().is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_warning_due {
            self.warned_at.set(Some(Instant::now()));
            tracing::warn!(%error, "the {} is unavailable; retrying", self.name);
        }

        sleep(RETRY_INTERVAL).await;

        // Without sessions, only a read moves the client away from a member that has no quorum.
        drop(self.client.get(OWNER_KEY, RangeOptions::new()).await);
    }

    /// Converts an error that a retry cannot fix into the reason why the step ends.
    pub(super) fn stop(&self, error: Error) -> Stop {
        if error.kind() == Some(ErrorKind::Compacted) {
            return Stop::Compacted;
        }

        // The usual hints name flags such as `--user`, which apply only to the source.
        let is_target_denied = self.name == "target" && error.is_access_denied();
        let note = if is_target_denied { " (the target's flags begin with --dest-)" } else { "" };
        let is_future = error.kind() == Some(ErrorKind::FutureRevision);

        let cause = Failure::from(error);
        let failure = Failure::new(format!("a request to the {} failed: {cause}{note}", self.name));
        if is_future { Stop::FutureRevision(failure) } else { Stop::Failed(failure) }
    }

    /// Returns whether the cluster has users. A denial proves that it has some.
    pub(super) async fn has_users(&self) -> bool {
        match self.retry(Client::user_list).await {
            Ok(list) => !list.users.is_empty(),
            Err(error) => error.is_access_denied(),
        }
    }

    /// Returns the number of topics. It is 0 for etcd, and if the user may not list them.
    pub(super) async fn topics(&self) -> usize {
        self.retry(Client::topics).await.map_or(0, |topics| topics.len())
    }

    /// Returns the id that changes with each founding and each restore. It is 0 if it is unknown,
    /// as for etcd.
    pub(super) async fn history(&self) -> Result<u64, Stop> {
        self.call(first_history).await
    }

    /// Returns the header of a linearizable read.
    pub(super) async fn header(&self) -> Result<ResponseHeader, Stop> {
        let read = self.call(async |client| client.get(OWNER_KEY, RangeOptions::new()).await);
        Ok(read.await?.header.unwrap_or_default())
    }

    /// Returns the ids of all leases.
    pub(super) async fn leases(&self) -> Result<BTreeSet<i64>, Stop> {
        // etcd lists the leases of one member, so that member must catch up first.
        self.header().await?;

        let list = self.call(Client::lease_list).await?;
        Ok(list.leases.iter().map(|lease| lease.id).collect())
    }

    /// Watches all keys, so that every revision after `revision` has events.
    pub(super) async fn watch_after(&self, revision: i64) -> Result<Watch, Stop> {
        self.call(async |client| {
            // Older etcd releases accept a watch at the compacted revision, but omit its deletions.
            client.get(OWNER_KEY, RangeOptions::new().revision(revision)).await?;

            let options = WatchOptions::new().prefix().start_revision(revision + 1);
            client.watch("", options).await
        })
        .await
    }

    /// Revokes a lease, unless it has already ended.
    pub(super) async fn revoke(&self, id: i64) -> Result<(), Stop> {
        match self.retry(async |client| client.lease_revoke(id).await).await {
            Ok(_) => Ok(()),
            Err(error) if error.code() == Some(Code::NotFound) => Ok(()),
            Err(error) => Err(self.stop(error)),
        }
    }
}

/// Returns the first history that a member reports.
async fn first_history(client: &Client) -> Result<u64, Error> {
    // All members are asked at once, so that a frozen one delays nothing.
    let requests = client.endpoints().map(|member| history_at(client, member));
    let mut answers: FuturesUnordered<_> = requests.collect();

    let mut errors = Vec::new();
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(history) => return Ok(history),
            Err(error) => errors.push(error),
        }
    }

    history_without_answer(errors)
}

/// Returns the unknown history, 0, if the cluster withholds it from this user. Otherwise returns
/// one of the members' errors, because an unknown history would turn the comparison off.
fn history_without_answer(errors: Vec<Error>) -> Result<u64, Error> {
    let is_refusal = |error: &Error| {
        // A failed TLS handshake is a denial too, but it concerns only one member.
        let Error::Rejected { code, .. } = error else { return false };
        *code == Code::Unimplemented || error.is_access_denied()
    };
    if errors.iter().any(is_refusal) {
        return Ok(0);
    }

    // A learner never answers, but a voter that is down may return.
    let most_hopeful = errors.into_iter().max_by_key(is_transient);
    Err(most_hopeful.expect("a client has an endpoint"))
}

/// Returns the history of one member, if its cluster serves.
async fn history_at(client: &Client, member: &Endpoint) -> Result<u64, Error> {
    // A member that is left over from a replaced cluster still reports the old history. It has no
    // quorum, so all reads go to the new cluster.
    client.linearize(member).await?;
    Ok(client.status(member).await?.quorate_history)
}

/// Returns whether the same request may succeed later.
pub(super) fn is_transient(error: &Error) -> bool {
    if error.is_access_denied() {
        return false;
    }

    match error {
        Error::NotConnected { .. } | Error::NoAnswer { .. } | Error::OutcomeUnknown { .. } => true,
        Error::Rejected { code, .. } => {
            TRANSIENT_CODES.contains(code) || error.kind() == Some(ErrorKind::TooManyRequests)
        }
        Error::Endpoint(_) | Error::Compacted { .. } | Error::Lost(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection(code: Code) -> Error {
        let endpoint = "127.0.0.1:2379".parse().unwrap();
        Error::Rejected { endpoint, code, message: String::new(), cause: None }
    }

    #[test]
    fn only_a_refusal_makes_the_history_unknown() {
        let history = |codes: &[Code]| {
            let errors = codes.iter().copied().map(rejection).collect();
            history_without_answer(errors).map_err(|error| error.code().unwrap())
        };
        let outage = Code::Unavailable;
        let learner = Code::FailedPrecondition;

        assert_eq!(history(&[Code::PermissionDenied, outage]), Ok(0));
        assert_eq!(history(&[Code::Unimplemented]), Ok(0));

        // The order in which the members answer must not matter.
        assert_eq!(history(&[outage, learner]), Err(outage));
        assert_eq!(history(&[learner, outage]), Err(outage));
        assert_eq!(history(&[learner]), Err(learner));
    }
}
