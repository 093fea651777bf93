//! The detection of panics in the tasks of a server.
//!
//! The program aborts if any task panics. In a test, tokio would only end that task. A test of bad
//! input could then take the closed connection for a rejection, and pass.

use std::sync::{Mutex, Once};
use std::{panic, thread};

use tokio::runtime::{Handle, Id};

/// The runtimes in which a task has panicked. Each test has its own runtime.
static PANICKED: Mutex<Vec<Id>> = Mutex::new(Vec::new());

/// A guard that fails the test on drop if one of its tasks has panicked.
pub(crate) struct PanicCheck(Id);

impl PanicCheck {
    pub(crate) fn new() -> Self {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let report = panic::take_hook();
            panic::set_hook(Box::new(move |info| {
                if let Ok(runtime) = Handle::try_current() {
                    PANICKED.lock().unwrap().push(runtime.id());
                }
                report(info);
            }));
        });

        Self(Handle::current().id())
    }
}

impl Drop for PanicCheck {
    fn drop(&mut self) {
        let has_panicked = PANICKED.lock().unwrap().contains(&self.0);
        assert!(thread::panicking() || !has_panicked, "a task has panicked; see above");
    }
}

#[tokio::test]
async fn a_panic_fails_the_test_even_on_a_blocking_thread() {
    let check = PanicCheck::new();
    tokio::task::spawn_blocking(|| panic!("a bug in the server")).await.unwrap_err();
    panic::catch_unwind(|| drop(check)).unwrap_err();
}
