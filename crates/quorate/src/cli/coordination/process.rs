//! A command together with all processes that it starts.
//!
//! The command stays in this process group, so it can use the terminal.
//! On Linux, this process adopts the orphans among its descendants, so none is overlooked.

use std::process::Command;
use std::time::Duration;

use quorate_os::Descendants;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};
use tokio::signal::unix;
use tokio::time::{sleep, timeout};

use super::launcher;
use crate::cli::failure::{Failure, cannot_run};
use crate::cli::signals;

/// The time after which SIGKILL is repeated, for processes that were forked in the meantime.
const KILL_INTERVAL: Duration = Duration::from_millis(10);

/// The interval of the checks for descendants, because only the exit of a child sends a signal.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The kind of the process that a tree begins with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Root {
    Command,
    /// The [`launcher`], which has the command in a tree of its own, and forwards signals to it.
    Launcher,
}

/// A running command and its descendants.
pub(super) struct ProcessTree {
    /// The process of the command itself, or of its launcher.
    root: Pid,
    root_kind: Root,
    /// The process group in which the command has started, if this process can see it.
    group: Option<Pid>,
    /// The exit code of the command, once it has ended.
    exit_code: Option<u8>,
    /// True if a signal ended the command, which then could not wait for its children.
    was_killed: bool,
    /// The descendants, without earlier ones such as the logger of a wrapper script.
    descendants: Descendants,
    child_exits: unix::Signal,
    /// Ctrl-Z, which must not suspend the renewals while any process can still run.
    suspensions: unix::Signal,
    /// The launcher's requests to exit while descendants of the command still run.
    leave_requests: unix::Signal,
}

impl ProcessTree {
    pub(super) fn spawn(command: &mut Command, root_kind: Root) -> Result<Self, Failure> {
        // All of this precedes the start, so that no signal and no descendant is overlooked.
        let child_exits = signals::catch(Signal::CHILD)?;
        let suspensions = signals::catch(Signal::TSTP)?;
        let leave_requests = signals::catch(launcher::LEAVE)?;
        if let Err(error) = quorate_os::adopt_orphans() {
            tracing::warn!(%error, "cannot adopt the command's orphans; they may outlive the lock");
        }
        let descendants = Descendants::from_now();

        let child = command.spawn().map_err(|error| cannot_run(command.get_program(), &error))?;
        let root = Pid::from_child(&child);

        Ok(Self {
            root,
            root_kind,
            group: quorate_os::process_group(getpid()),
            exit_code: None,
            was_killed: false,
            descendants,
            child_exits,
            suspensions,
            leave_requests,
        })
    }

    /// Waits for the command and returns its exit code. If `with_descendants` is true or a signal
    /// ended the command, it also waits for all other processes.
    pub(super) async fn wait(&mut self, with_descendants: bool) -> u8 {
        loop {
            self.reap_children();

            if let Some(code) = self.exit_code {
                let awaits_descendants = with_descendants || self.was_killed;
                if !awaits_descendants || self.descendants.list().is_empty() {
                    return code;
                }
            }

            tokio::select! {
                _ = self.child_exits.recv() => {}
                () = sleep(CHECK_INTERVAL), if self.exit_code.is_some() => {}
                _ = self.leave_requests.recv(), if self.has_launcher() && !with_descendants => {
                    kill_process(self.root, launcher::LEAVE).ok();
                }
                // A suspended command would block the terminal, because this process still runs.
                _ = self.suspensions.recv() => {
                    self.signal(Signal::CONT);
                }
            }
        }
    }

    /// Returns whether the root is a launcher that still runs.
    fn has_launcher(&self) -> bool {
        self.root_kind == Root::Launcher && self.exit_code.is_none()
    }

    /// Reaps all children that have exited, including adopted ones, and records the command's end.
    fn reap_children(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            // Once the command has been reaped, another process can receive its id.
            let is_command = pid == self.root && self.exit_code.is_none();
            if !is_command {
                continue;
            }

            let own_code = status.exit_status().and_then(|code| u8::try_from(code).ok());
            let signal_code = status.terminating_signal().map(signals::exit_code);
            self.exit_code = own_code.or(signal_code);
            self.was_killed = status.signaled();
        }
    }

    /// Sends a signal to all processes. Returns false if no process could receive it.
    fn signal(&mut self, signal: Signal) -> bool {
        self.signal_if(signal, |_| true)
    }

    /// Sends a signal to the selected processes. Returns false if none of them could receive it.
    fn signal_if(&mut self, signal: Signal, is_target: impl Fn(&Pid) -> bool) -> bool {
        // Without `/proc`, only the command itself is known.
        let mut pids = self.descendants.list();
        if self.exit_code.is_none() && !pids.contains(&self.root) {
            pids.push(self.root);
        }
        pids.retain(is_target);

        let mut is_delivered = false;
        for pid in pids {
            if kill_process(pid, signal).is_ok() {
                is_delivered = true;
            }
        }

        is_delivered
    }

    /// Forwards a signal, except to the process group that has received it from a terminal.
    pub(super) fn forward(&mut self, signal: Signal) {
        // A process that received the signal from us and from the launcher would see it twice.
        if self.has_launcher() {
            let root = self.root;
            self.signal_if(signal, |pid| *pid == root);
            return;
        }

        let group = self.group;
        let has_shortcut = [Signal::INT, Signal::QUIT].contains(&signal);
        let is_from_terminal = has_shortcut && group.is_some_and(quorate_os::is_in_foreground);

        if is_from_terminal {
            self.signal_if(signal, |pid| quorate_os::process_group(*pid) != group);
        } else {
            self.signal(signal);
        }
    }

    /// Kills all processes. Returns false if some remain, because they belong to another user.
    pub(super) async fn kill(&mut self) -> bool {
        loop {
            let is_delivered = self.signal(Signal::KILL);
            let is_done = timeout(KILL_INTERVAL, self.wait(true)).await.is_ok();
            if is_done || !is_delivered {
                return is_done;
            }
        }
    }
}
