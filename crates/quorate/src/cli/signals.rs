//! The signals that would otherwise end a lock's holder or a worker before it has cleaned up.

use std::future::poll_fn;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use super::failure::Failure;

/// The signals that users and supervisors send, and that end a process by default.
const CAUGHT: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// The number that a shell adds to a signal's number to form an exit code.
const EXIT_CODE_BASE: i32 = 128;

/// The installed handlers. A signal that arrives between two calls of [`Self::next`] is kept.
pub(super) struct Signals {
    handlers: Vec<Handler>,
}

/// A signal, and the stream of its arrivals.
struct Handler {
    signal: Signal,
    stream: unix::Signal,
}

impl Signals {
    /// Installs the handlers. Ignored signals remain ignored, which `nohup` relies on.
    pub(super) fn catch() -> Result<Self, Failure> {
        let mut handlers = Vec::new();
        for signal in CAUGHT {
            if !quorate_os::is_ignored(signal) {
                handlers.push(Handler { signal, stream: catch(signal)? });
            }
        }

        Ok(Self { handlers })
    }

    /// Waits for the next signal. If the call is cancelled, no signal is lost.
    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for handler in &mut self.handlers {
                if handler.stream.poll_recv(context).is_ready() {
                    return Poll::Ready(handler.signal);
                }
            }

            Poll::Pending
        })
        .await
    }
}

/// Installs the handler for one signal, which replaces its default action.
pub(super) fn catch(signal: Signal) -> Result<unix::Signal, Failure> {
    unix::signal(SignalKind::from_raw(signal.as_raw()))
        .map_err(|error| Failure::new(format!("cannot install a signal handler: {error}")))
}

/// Returns the failure that ends a command as if this signal had ended it.
pub(super) fn interrupted_by(signal: Signal) -> Failure {
    Failure::silent(exit_code(signal.as_raw()))
}

/// Returns the exit code that a shell reports for a process that this signal has ended.
pub(super) fn exit_code(signal: i32) -> u8 {
    u8::try_from(EXIT_CODE_BASE + signal).unwrap_or(u8::MAX)
}
