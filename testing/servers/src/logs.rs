//! The log of all members of a test. A failed test prints it.
//!
//! Each test has its own runtime, which includes the threads of `spawn_blocking`. Lines from other
//! threads are not kept.

use std::collections::HashMap;
use std::io::{self, Write};
use std::sync::{LazyLock, Mutex, Once};

use tokio::runtime::{Handle, Id};
use tracing_subscriber::fmt::TestWriter;

static TEXTS: LazyLock<Mutex<HashMap<Id, String>>> = LazyLock::new(Mutex::default);

/// Returns all lines so far.
pub fn text() -> String {
    TEXTS.lock().unwrap().entry(Handle::current().id()).or_default().clone()
}

/// Waits for a line that contains `part`, and returns it.
pub async fn wait_for(part: &str) -> String {
    let find = async || text().lines().find(|line| line.contains(part)).map(str::to_owned);
    quorate_harness::wait_for(&format!("the log has {part:?}"), find).await
}

/// Begins an empty log for this test.
pub(crate) fn capture() {
    static SUBSCRIBE: Once = Once::new();
    SUBSCRIBE.call_once(|| {
        tracing_subscriber::fmt().with_ansi(false).without_time().with_writer(|| Writer).init();
    });
    TEXTS.lock().unwrap().remove(&Handle::current().id());
}

struct Writer;

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Ok(runtime) = Handle::try_current() {
            let line = String::from_utf8_lossy(bytes);
            TEXTS.lock().unwrap().entry(runtime.id()).or_default().push_str(&line);
        }
        TestWriter::new().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
