//! The limit on pending connections, which have buffers but are not established yet.
//!
//! TLS and HTTP/2 need about 50 KiB for each connection, so slow clients could exhaust the memory.
//! At the limit, new connections wait in order, without buffers. Each displaces the oldest pending
//! connection that is overdue. In a burst, all clients are slow, so the time limit grows with the
//! time that successful connections have needed.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::sync::{Mutex, Notify, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until};

use crate::limits::connections::{Connection, METRICS_CONNECTIONS_MAX};

/// The maximum number of pending connections to client URLs in this process.
const PENDING_MAX: usize = 1024;

/// A connection is overdue after `AGE_FACTOR` times the average time, within these bounds.
const AGE_MIN: Duration = Duration::from_millis(500);
const AGE_MAX: Duration = Duration::from_secs(5);
const AGE_FACTOR: u32 = 8;

/// The inverse weights in that average of an established and of a displaced connection.
const ESTABLISHED_SAMPLES: u64 = 16;
const DISPLACED_SAMPLES: u64 = 1024;

/// The size of a body's part that distinguishes a long upload from a trickle. It fits one packet.
const UPLOAD_BYTES_MIN: usize = 1024;

pub(super) static CLIENTS: Pending = Pending::new(PENDING_MAX);

/// The permits for metrics URLs. Each connection has one, because a late probe can cause a restart.
pub(super) static PROBES: Pending = Pending::new(METRICS_CONNECTIONS_MAX);

/// The permits of pending connections.
#[derive(Debug)]
pub(super) struct Pending {
    permits: Semaphore,
    /// The queue of new connections. Only the holder of this lock waits for a permit.
    queue: Mutex<()>,
    demand: Notify,
    /// The moving average of the time until a connection is established.
    average_micros: AtomicU64,
}

impl Pending {
    const fn new(count: usize) -> Self {
        Self {
            permits: Semaphore::const_new(count),
            queue: Mutex::const_new(()),
            demand: Notify::const_new(),
            average_micros: AtomicU64::new(0),
        }
    }

    /// Waits for a permit.
    pub(super) async fn admit(&self) -> SemaphorePermit<'_> {
        let _first = self.queue.lock().await;
        if self.permits.available_permits() == 0 {
            self.demand.notify_one();
        }
        self.permits.acquire().await.expect("the semaphore is never closed")
    }

    /// Waits until a connection with a permit is established, or displaces it for a new one.
    pub(super) async fn supervise(&self, connection: &Connection) {
        let begun = Instant::now();
        tokio::select! {
            biased;
            () = connection.established() => self.record(begun.elapsed(), ESTABLISHED_SAMPLES),
            () = self.displaced(begun) => {
                // A flood must not profit from the long limit of an earlier burst.
                self.record(Duration::ZERO, DISPLACED_SAMPLES);
                connection.displace();
            }
        }
    }

    /// Adds a time to the average. A concurrent update may be lost, which is harmless.
    fn record(&self, time: Duration, samples: u64) {
        let micros = u64::try_from(time.min(AGE_MAX).as_micros()).expect("the time is bounded");
        let average = self.average_micros.load(Ordering::Relaxed);
        self.average_micros.store((average * (samples - 1) + micros) / samples, Ordering::Relaxed);
    }

    fn overdue_age(&self) -> Duration {
        let average = Duration::from_micros(self.average_micros.load(Ordering::Relaxed));
        (average * AGE_FACTOR).clamp(AGE_MIN, AGE_MAX)
    }

    /// Waits until the caller must release its permit for a new connection.
    async fn displaced(&self, begun: Instant) {
        while begun.elapsed() < self.overdue_age() {
            sleep_until(begun + self.overdue_age()).await;
        }
        loop {
            self.demand.notified().await;
            // The demand is obsolete if its connection has received another permit.
            if self.queue.try_lock().is_err() {
                return;
            }
        }
    }
}

/// A request body that establishes a pending connection once it is complete or a large part
/// has arrived.
#[derive(Debug)]
pub(crate) struct RequestBody {
    body: Incoming,
    pending: Option<Arc<Connection>>,
}

impl RequestBody {
    pub(super) fn new(body: Incoming, connection: &Arc<Connection>) -> Self {
        if body.is_end_stream() {
            connection.establish();
        }
        Self { body, pending: (!connection.is_established()).then(|| connection.clone()) }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        let bytes = || Some(frame.as_ref()?.as_ref().ok()?.data_ref()?.len());
        if let Some(connection) = &self.pending
            && (frame.is_none() || self.body.is_end_stream() || Some(UPLOAD_BYTES_MIN) <= bytes())
        {
            connection.establish();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_burst_extends_the_time_limit_and_a_flood_shortens_it() {
        let pending = Pending::new(1);
        for (count, millis, samples, expected) in [
            (100, 20, ESTABLISHED_SAMPLES, AGE_MIN),
            (100, 900, ESTABLISHED_SAMPLES, AGE_MAX),
            (3000, 0, DISPLACED_SAMPLES, AGE_MIN),
        ] {
            for _ in 0..count {
                pending.record(Duration::from_millis(millis), samples);
            }
            assert_eq!(pending.overdue_age(), expected);
        }
    }
}
