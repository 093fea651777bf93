//! The limit on the real time of a test. The paused clock cannot end a test that has stopped it.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{process, thread};

use quorate_harness::print_line;
use tokio::runtime::Handle;

use crate::logs;

const REAL_TIME_MAX: Duration = Duration::from_mins(9);

/// A guard that prints the test's log and ends the process, unless it is dropped in time.
pub(crate) struct Watchdog {
    _alive: mpsc::Sender<()>,
}

impl Watchdog {
    pub(crate) fn start() -> Self {
        let test = thread::current().name().unwrap_or("a test").to_owned();
        let runtime = Handle::current();
        let (alive, dropped) = mpsc::channel();

        thread::spawn(move || {
            if dropped.recv_timeout(REAL_TIME_MAX) == Err(RecvTimeoutError::Timeout) {
                let _inside = runtime.enter();
                print_line(&format!("{}{test} still runs after {REAL_TIME_MAX:?}", logs::text()));
                process::exit(1);
            }
        });
        Self { _alive: alive }
    }
}
