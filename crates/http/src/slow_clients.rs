//! The rule that ends the call of a slow client.
//!
//! As in etcd, a client may send or read as slowly as it likes, until its call costs somebody else.
//! Each call that holds a resource has a `Meter`, which measures its [`Delay`]. `time_left`
//! compares that delay with the table `LIMITS`. Neither of them reads a clock.

use std::future::pending;
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The kind of a call's resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// A large request, which holds the memory for its whole length while it arrives.
    Request,
    /// A response that holds a part of the budget for responses.
    Response,
    /// A response to a probe or to an anonymous caller, which is outside of that budget.
    UnchargedResponse,
    /// A download, such as a backup. It holds a thread, and data that cannot be freed meanwhile.
    Download,
}

/// The harm that a holder does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contention {
    /// Nobody needs its resource now. The limits for this case always apply.
    None,
    /// Another call waits for its resource. That call may belong to the same client.
    CallWaits,
    /// A call of another client waits for its resource.
    OtherClientWaits,
    /// Its owner is above its fair share, and a smaller one waits.
    Displaced,
    /// It exceeds the budget, and the member no longer has the memory for that.
    OutOfMemory,
    /// It may keep compacted values alive, and those exceed the spare memory.
    RetainsValues,
    /// It is among the oldest such holders, and ending the paused ones has not been enough.
    RetainsValuesLongest,
}

/// A field of [`Delay`].
#[derive(Clone, Copy, Debug)]
enum Measure {
    Pause,
    Lag,
    ConnectionPause,
}

/// The delay at which a holder is ended under contention.
struct Limit {
    holder: Holder,
    contention: Contention,
    measure: Measure,
    max: Duration,
}

const fn limit(holder: Holder, contention: Contention, measure: Measure, seconds: u64) -> Limit {
    Limit { holder, contention, measure, max: Duration::from_secs(seconds) }
}

/// The time for which a request that keeps its minimum rate cannot be displaced.
pub(crate) const REQUEST_TURN: Duration = Duration::from_secs(10);

/// The limits on the calls of slow clients. `docs/reference/etcd.md` describes them for users.
const LIMITS: [Limit; 10] = [
    limit(Holder::Request, Contention::CallWaits, Measure::Lag, 5),
    // Progress does not restart this time, so it limits the whole duration.
    limit(Holder::Request, Contention::Displaced, Measure::Pause, REQUEST_TURN.as_secs()),
    limit(Holder::Response, Contention::OtherClientWaits, Measure::Lag, 10),
    // One client's responses may take turns, so a slow link is enough for any number of them.
    limit(Holder::Response, Contention::CallWaits, Measure::ConnectionPause, 10),
    limit(Holder::Response, Contention::OutOfMemory, Measure::Pause, 0),
    limit(Holder::Response, Contention::RetainsValues, Measure::Pause, 1),
    limit(Holder::Response, Contention::RetainsValuesLongest, Measure::Pause, 0),
    // Such a response is small. It reports no progress, so this limits its whole duration.
    limit(Holder::UnchargedResponse, Contention::None, Measure::Pause, 10),
    limit(Holder::Download, Contention::CallWaits, Measure::Pause, 5),
    limit(Holder::Download, Contention::None, Measure::Pause, 60),
];

/// The minimum rate of a request, in bytes per second.
const REQUEST_RATE_MIN: u32 = 4 * 1024;

/// The minimum rate of a response: it writes as many bytes as it is charged within this time.
const RESPONSE_TURNOVER_TIME: Duration = Duration::from_secs(30);

/// The ways in which a holder is behind, at one moment. The default is no delay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delay {
    /// The time since its last progress.
    pub pause: Duration,
    /// The time by which it is behind its minimum rate. That includes the pause.
    pub lag: Duration,
    /// The time since the last progress of any holder on its connection.
    pub(crate) connection_pause: Duration,
}

/// Returns the time after which a holder must end, if it makes no progress and the contention
/// lasts. Zero means now. `None` means that it may wait for ever.
pub(crate) fn time_left(holder: Holder, contention: Contention, delay: Delay) -> Option<Duration> {
    let applies = |limit: &&Limit| {
        limit.holder == holder
            && (limit.contention == contention || limit.contention == Contention::None)
    };

    let remainder = |limit: &Limit| {
        let used = match limit.measure {
            Measure::Pause => delay.pause,
            Measure::Lag => delay.lag,
            Measure::ConnectionPause => delay.connection_pause,
        };
        limit.max.saturating_sub(used)
    };
    LIMITS.iter().filter(applies).map(remainder).min()
}

/// Completes when a holder must end, unless it makes progress first and drops this future.
/// `contended` completes once another call waits for its resource.
pub async fn overdue(holder: Holder, delay: Delay, contended: impl Future<Output = ()>) {
    let wait = async |contention| match time_left(holder, contention, delay) {
        Some(time) => sleep(time).await,
        None => pending().await,
    };

    // Watching the resource costs more than a timer, so it begins only once it could matter.
    let is_in_the_way = async {
        wait(Contention::CallWaits).await;
        contended.await;
    };

    tokio::select! {
        () = wait(Contention::None) => {}
        () = is_in_the_way => {}
    }
}

/// Completes when a holder must end despite its progress. `displaced` completes once its owner
/// must give way.
pub(crate) async fn turn_over(holder: Holder, displaced: impl Future<Output = ()>) {
    match time_left(holder, Contention::Displaced, Delay::default()) {
        Some(time) => sleep(time).await,
        None => pending().await,
    }
    displaced.await;
}

/// The progress of one holder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Meter {
    progressed_at: Instant,
    /// The time by which the holder was behind its minimum rate at `progressed_at`.
    lag: Duration,
}

impl Meter {
    /// Creates the meter of a holder that begins at `now`.
    pub(crate) fn new(now: Instant) -> Self {
        Self { progressed_at: now, lag: Duration::ZERO }
    }

    /// Records that `bytes` of a request have arrived.
    pub(crate) fn on_received(&mut self, bytes: usize, now: Instant) {
        let earned = Duration::from_secs(bytes as u64) / REQUEST_RATE_MIN;
        self.on_progress(Holder::Request, earned, now);
    }

    /// Records that `bytes` of a response were written, which holds a charge of `charged` bytes.
    pub(crate) fn on_written(&mut self, bytes: usize, charged: usize, now: Instant) {
        let earned = RESPONSE_TURNOVER_TIME.mul_f64(bytes as f64 / charged.max(1) as f64);
        self.on_progress(Holder::Response, earned, now);
    }

    /// Returns the delay of a holder that is alone on its connection.
    pub(crate) fn delay(self, now: Instant) -> Delay {
        let pause = now.saturating_duration_since(self.progressed_at);
        Delay { pause, lag: self.lag + pause, connection_pause: pause }
    }

    /// Records progress that takes the time `earned` at the minimum rate.
    fn on_progress(&mut self, holder: Holder, earned: Duration, now: Instant) {
        // A pause that has harmed nobody is forgiven, so the lag stops growing at its limit.
        let lag = self.delay(now).lag.min(lag_max(holder));

        // The lag is never negative, so a burst buys no long pause.
        self.lag = lag.saturating_sub(earned);
        self.progressed_at = now;
    }
}

/// Returns the limit on a holder's lag.
fn lag_max(holder: Holder) -> Duration {
    let is_for_lag =
        |limit: &&Limit| limit.holder == holder && matches!(limit.measure, Measure::Lag);
    LIMITS.iter().find(is_for_lag).map_or(Duration::ZERO, |limit| limit.max)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const CONTENTIONS: [Contention; 7] = [
        Contention::Displaced,
        Contention::None,
        Contention::CallWaits,
        Contention::OtherClientWaits,
        Contention::OutOfMemory,
        Contention::RetainsValues,
        Contention::RetainsValuesLongest,
    ];

    /// The model counts time in ticks, and bytes in those of one tick at the minimum rate.
    const TICK: Duration = Duration::from_millis(250);
    const TICKS_PER_SECOND: usize = 4;
    const BYTES_PER_TICK: usize = 1024;

    /// The charge for which a response has the same minimum rate as a request, 4 KiB a second.
    const CHARGED: usize = 30 * 4096;

    /// The rules as the guide states them. A holder has a credit of time, which its bytes refill.
    struct Model {
        holder: Holder,
        credit: usize,
        idle: usize,
    }

    impl Model {
        fn new(holder: Holder) -> Self {
            Self { holder, credit: Self::credit_max(holder), idle: 0 }
        }

        fn credit_max(holder: Holder) -> usize {
            TICKS_PER_SECOND * if holder == Holder::Request { 5 } else { 10 }
        }

        fn tick(&mut self) {
            self.credit = self.credit.saturating_sub(1);
            self.idle += 1;
        }

        fn transfer(&mut self, ticks: usize) {
            self.credit = (self.credit + ticks).min(Self::credit_max(self.holder));
            self.idle = 0;
        }

        fn is_ended(&self, contention: Contention) -> bool {
            let seconds = self.idle / TICKS_PER_SECOND;
            let is_behind = self.credit == 0;

            match (self.holder, contention) {
                (Holder::Request, Contention::Displaced) => 10 <= seconds,
                (Holder::Request, _) => contention == Contention::CallWaits && is_behind,
                (Holder::Response, Contention::None | Contention::Displaced) => false,
                (Holder::Response, Contention::OtherClientWaits) => is_behind,
                (Holder::Response, Contention::CallWaits) => 10 <= seconds,
                (Holder::Response, Contention::RetainsValues) => 1 <= seconds,
                (Holder::Response, Contention::OutOfMemory | Contention::RetainsValuesLongest) => {
                    true
                }
                (Holder::UnchargedResponse, _) => 10 <= seconds,
                (Holder::Download, Contention::CallWaits) => 5 <= seconds,
                (Holder::Download, _) => 60 <= seconds,
            }
        }

        /// Returns the time until the holder is ended, by letting that time pass.
        fn time_left(&self, contention: Contention) -> Option<Duration> {
            let mut future = Self { ..*self };
            for ticks in 0..300 {
                if future.is_ended(contention) {
                    return Some(TICK * ticks);
                }
                future.tick();
            }
            None
        }
    }

    /// Rounds a time to milliseconds, because a response's rate is computed with fractions.
    fn millis(time: Option<Duration>) -> Option<u128> {
        time.map(|time| (time.as_micros() + 500) / 1000)
    }

    fn holders() -> impl Strategy<Value = Holder> {
        let all = [Holder::Request, Holder::Response, Holder::UnchargedResponse, Holder::Download];
        proptest::sample::select(all.to_vec())
    }

    proptest! {
        #[test]
        fn the_rule_agrees_with_a_model(
            holder in holders(),
            steps in vec((prop_oneof![9 => 0..8, 1 => 0..260], 0..12_usize), 0..12),
        ) {
            let mut now = Instant::now();
            let mut meter = Meter::new(now);
            let mut model = Model::new(holder);

            for (pause, amount) in steps {
                for _ in 0..pause {
                    now += TICK;
                    model.tick();
                }

                for contention in CONTENTIONS {
                    let left = time_left(holder, contention, meter.delay(now));
                    prop_assert_eq!(millis(left), millis(model.time_left(contention)));
                }

                // Some transfers exceed the whole credit.
                let ticks = amount * amount / 2;
                model.transfer(ticks);
                if holder == Holder::Request {
                    meter.on_received(ticks * BYTES_PER_TICK, now);
                } else {
                    meter.on_written(ticks * BYTES_PER_TICK, CHARGED, now);
                }
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_is_overdue_sooner_if_another_call_waits() {
        let begun = Instant::now();
        overdue(Holder::Download, Delay::default(), ready(())).await;
        assert_eq!(begun.elapsed().as_secs(), 5);

        let begun = Instant::now();
        overdue(Holder::Download, Delay::default(), sleep(Duration::from_secs(20))).await;
        assert_eq!(begun.elapsed().as_secs(), 20);

        let begun = Instant::now();
        overdue(Holder::Download, Delay::default(), pending()).await;
        assert_eq!(begun.elapsed().as_secs(), 60);
    }
}
