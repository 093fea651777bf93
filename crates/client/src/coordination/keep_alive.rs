//! The renewal of a lease in the background.
//!
//! **Invariant:** the deadline is measured from the time at which a successful renewal was sent.
//! The leader restarts its timer later, so the lease cannot expire before the deadline.

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::{Response, Status};

use crate::channel::Channel;
use crate::client::Client;
use crate::error::{Error, Loss};
use crate::lease;
use crate::retry::BACKOFF_MAX;

/// The number of renewals within one time to live.
const RENEWALS_PER_TTL: u32 = 3;
/// The minimum number of attempts within one time to live, while no member answers.
const ATTEMPTS_PER_TTL: u32 = 20;

impl Client {
    /// Renews a lease now, and then in the background until the result is dropped.
    ///
    /// ```no_run
    /// use quorate_client::{Client, Error, LeaseOptions, PutOptions};
    ///
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let id = client.lease_grant(10, LeaseOptions::new()).await?.id;
    /// let lease = client.keep_alive(id).await?;
    /// client.put("services/web1", "10.0.0.7:80", PutOptions::new().lease(id)).await?;
    /// println!("the registration has ended: {}", lease.lost().await);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// See [`Error`]. [`Error::Lost`] if the lease does not exist.
    pub async fn keep_alive(&self, id: i64) -> Result<KeepAlive, Error> {
        // The time to live is unknown, so a silent member must not delay the other attempts.
        let renew = |channel| renew(channel, id);
        let others = async {
            sleep(BACKOFF_MAX).await;
            self.pool.race(BACKOFF_MAX, renew).await
        };
        let first = tokio::select! {
            state = self.pool.read(renew) => state?,
            state = others => state?,
        }?;

        let state = watch::Sender::new(Ok(first));
        let mut tasks = JoinSet::new();
        tasks.spawn(renew_until_lost(self.clone(), id, state.clone()));
        Ok(KeepAlive { id, ttl: first.ttl, state, tasks })
    }
}

/// A lease that is being renewed. Dropping it stops the renewals, but does not revoke the lease.
#[derive(Debug)]
pub struct KeepAlive {
    id: i64,
    ttl: Duration,
    state: watch::Sender<State>,
    tasks: JoinSet<()>,
}

impl KeepAlive {
    /// Returns the id of the lease.
    pub fn id(&self) -> i64 {
        self.id
    }

    /// Returns the time to live that the server has granted.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Returns the time for which the lease cannot expire, according to the local clock.
    ///
    /// # Errors
    ///
    /// The reason why the lease is lost. A loss is final.
    pub fn remaining(&self) -> Result<Duration, Loss> {
        remaining(*self.state.borrow())
    }

    /// Waits for the next renewal.
    ///
    /// # Errors
    ///
    /// As for [`Self::remaining`].
    pub async fn renewed(&self) -> Result<(), Loss> {
        self.changed(Duration::ZERO).await?;
        self.remaining().map(drop)
    }

    /// Waits until the lease has ended or may have expired. This needs no answer from a member.
    pub async fn lost(&self) -> Loss {
        self.lost_within(Duration::ZERO).await
    }

    /// Like [`Self::lost`], but returns `margin` before the lease can expire, which leaves time to
    /// stop working. The margin should be less than half of the time to live.
    pub async fn lost_within(&self, margin: Duration) -> Loss {
        loop {
            if let Err(loss) = self.changed(margin).await {
                return loss;
            }
        }
    }

    /// Reports a loss once `deleted` completes.
    pub(super) fn end_after(
        &mut self,
        deleted: impl Future<Output = Result<(), Loss>> + Send + 'static,
    ) {
        let state = self.state.clone();
        self.tasks.spawn(async move {
            update(&state, deleted.await.and(Err(Loss::KeyDeleted)));
        });
    }

    /// Waits for the next state, but only until `margin` before the deadline.
    async fn changed(&self, margin: Duration) -> Result<(), Loss> {
        let mut states = self.state.subscribe();
        let renewal = (*states.borrow_and_update())?;
        let deadline = renewal.sent_at + renewal.ttl.saturating_sub(margin);
        timeout_at(deadline, states.changed()).await.map(drop).map_err(|_| Loss::NotRenewed)
    }
}

type State = Result<Renewal, Loss>;

/// A successful renewal.
#[derive(Clone, Copy, Debug)]
struct Renewal {
    sent_at: Instant,
    ttl: Duration,
}

fn remaining(state: State) -> Result<Duration, Loss> {
    let Renewal { sent_at, ttl } = state?;
    ttl.checked_sub(sent_at.elapsed()).ok_or(Loss::NotRenewed)
}

/// Replaces the state, unless the lease is already lost.
fn update(state: &watch::Sender<State>, next: State) {
    state.send_modify(|state| *state = remaining(*state).and(next));
}

async fn renew_until_lost(client: Client, id: i64, state: watch::Sender<State>) {
    loop {
        let Ok(Renewal { sent_at, ttl }) = *state.borrow() else { return };
        sleep_until(sent_at + ttl / RENEWALS_PER_TTL).await;

        let interval = BACKOFF_MAX.min(ttl / ATTEMPTS_PER_TTL);
        let renewal = client.pool.race(interval, |channel| renew(channel, id));
        let next = match timeout_at(sent_at + ttl, renewal).await {
            Ok(renewal) => renewal.unwrap_or(Err(Loss::AccessDenied)),
            Err(_) => Err(Loss::NotRenewed),
        };
        update(&state, next);
    }
}

async fn renew(channel: Channel, id: i64) -> Result<Response<State>, Status> {
    let sent_at = Instant::now();
    let ttl = lease::renew(channel, id).await?;

    Ok(Response::new(match ttl {
        ..=0 => Err(Loss::LeaseEnded),
        seconds => {
            // The limit keeps the deadline from overflowing.
            let seconds = u32::try_from(seconds).unwrap_or(u32::MAX);
            Ok(Renewal { sent_at, ttl: Duration::from_secs(seconds.into()) })
        }
    }))
}
