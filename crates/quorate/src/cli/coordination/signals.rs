//! The signals that would otherwise end the holder of a lock before it has released the lock.

use std::future::poll_fn;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use crate::cli::failure::Failure;

const CAUGHT: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// The installed handlers. A signal that arrives between two calls of [`Self::next`] is kept.
pub(super) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Installs the handlers. Ignored signals remain ignored, which `nohup` relies on.
    pub(super) fn catch() -> Result<Self, Failure> {
        let signals = CAUGHT.into_iter().filter(|signal| !quorate_os::is_ignored(*signal));
        signals.map(|signal| Ok((signal, catch(signal)?))).collect::<Result<_, _>>().map(Self)
    }

    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (signal, handler) in &mut self.0 {
                if handler.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }
}

pub(super) fn catch(signal: Signal) -> Result<unix::Signal, Failure> {
    unix::signal(SignalKind::from_raw(signal.as_raw()))
        .map_err(|error| Failure::new(format!("cannot install a signal handler: {error}")))
}

/// Returns the exit code that a shell reports for a process that this signal has ended.
pub(super) fn exit_code(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}
