//! The time limit on the head of an HTTP/1 request.
//!
//! hyper starts its timer once it waits for a head, and so would close an idle connection. This
//! timer runs only from the first byte that arrives during that wait. Until then, the connection is
//! idle, and the [table of connections](crate::connections) decides how long it stays.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::rt;
use tokio::time::{Sleep, sleep};

use super::socket::Socket;

/// The timer of one connection. hyper's HTTP/1 server uses it only for heads.
pub(super) struct HeadTimer {
    pub(super) socket: Socket,
}

impl rt::Timer for HeadTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn rt::Sleep>> {
        // The bytes of the previous request must not start the time.
        self.socket.take_has_received();

        Box::pin(HeadTimeout { socket: self.socket.clone(), duration, running: None })
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn rt::Sleep>> {
        self.sleep(deadline.saturating_duration_since(self.now()))
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }
}

/// A future that completes once a head has been incomplete for `duration`.
struct HeadTimeout {
    socket: Socket,
    duration: Duration,
    /// The timer, once the head has begun.
    running: Option<Pin<Box<Sleep>>>,
}

impl rt::Sleep for HeadTimeout {}

impl Future for HeadTimeout {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.running.is_none() && self.socket.take_has_received() {
            self.running = Some(Box::pin(sleep(self.duration)));
        }

        match &mut self.running {
            Some(timer) => timer.as_mut().poll(context),
            // This needs no waker, because hyper polls again after each read of an incomplete head.
            None => Poll::Pending,
        }
    }
}
