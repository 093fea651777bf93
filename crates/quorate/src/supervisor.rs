//! Shutdown signals, and notifications to a supervisor such as systemd with `Type=notify`.

use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};

/// The variable in which a supervisor passes the path of its socket.
const SOCKET: &str = "NOTIFY_SOCKET";

/// The longest wait for space in the supervisor's socket.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a state, such as `READY=1`, to the supervisor if there is one.
pub(crate) fn notify(state: &str) {
    let Some(socket) = env::var_os(SOCKET).filter(|socket| !socket.is_empty()) else { return };
    if let Err(error) = send(&socket, state) {
        tracing::warn!(%error, ?socket, state, "cannot notify the supervisor at {SOCKET}");
    }
}

/// Sends a state as one datagram. `socket` is a path, or an abstract name that begins with `@`.
fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let address = quorate_os::socket_address(socket)?;
    let sender = UnixDatagram::unbound()?;

    // A supervisor that does not read must not block the member's clients for long.
    sender.set_write_timeout(Some(NOTIFY_TIMEOUT))?;
    sender.send_to_addr(state.as_bytes(), &address)?;
    Ok(())
}

/// Runs this program again with the same arguments, and with `variable` set to `value`. The process
/// keeps its id, so a supervisor sees no exit. Returns only after a failure.
pub(crate) fn restart(variable: &str, value: &str) -> io::Error {
    quorate_config::log::output::flush();

    // The new program must get the same name, because the name selects etcd's defaults.
    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_default();

    match env::current_exe() {
        Ok(program) => Command::new(program).arg0(name).args(arguments).env(variable, value).exec(),
        Err(error) => error,
    }
}

/// Ignores the signals that etcd ignores, although they end a process by default. Scripts send the
/// first two after a rotation of logs. The last one follows a write to an oversized log file.
pub(crate) fn ignore_harmless_signals() -> io::Result<()> {
    for harmless in [Signal::USR1, Signal::USR2, Signal::ALARM, Signal::XFSZ] {
        // The handler outlives this stream.
        drop(signal(SignalKind::from_raw(harmless.as_raw()))?);
    }
    Ok(())
}

/// The handlers of SIGINT, SIGTERM and SIGHUP. They keep a signal until [`Self::next`] returns it.
pub(crate) struct ShutdownSignals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// `None` if the signal is ignored, which `nohup` relies on.
    hangup: Option<unix::Signal>,
}

impl ShutdownSignals {
    /// Installs the handlers. Before that, a signal kills the process, or is lost if the process is
    /// the first one of a container.
    pub(crate) fn catch() -> io::Result<Self> {
        let hangup = if quorate_os::is_ignored(Signal::HUP) {
            None
        } else {
            Some(signal(SignalKind::hangup())?)
        };

        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup,
        })
    }

    /// Waits for a signal, and returns its name. If the call is cancelled, no signal is lost.
    pub(crate) async fn next(&mut self) -> &'static str {
        let Self { interrupt, terminate, hangup } = self;

        // If SIGHUP is ignored, the first branch yields `None`, which disables that branch.
        tokio::select! {
            Some(()) = async { hangup.as_mut()?.recv().await } => "hangup",
            _ = interrupt.recv() => "interrupt",
            _ = terminate.recv() => "terminate",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(supervisor: &UnixDatagram) -> String {
        let mut buffer = [0; 64];
        let length = supervisor.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    }

    #[test]
    fn a_state_reaches_the_socket_of_a_path_and_of_an_abstract_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let supervisor = UnixDatagram::bind(&path).unwrap();
        send(path.as_os_str(), "READY=1").unwrap();
        assert_eq!(received(&supervisor), "READY=1");

        let name = format!("@quorate-test-{}", std::process::id());
        let address = quorate_os::socket_address(name.as_ref()).unwrap();
        let supervisor = UnixDatagram::bind_addr(&address).unwrap();
        send(name.as_ref(), "STOPPING=1").unwrap();
        assert_eq!(received(&supervisor), "STOPPING=1");

        assert!(send(dir.path().join("nobody").as_os_str(), "READY=1").is_err());
    }
}
