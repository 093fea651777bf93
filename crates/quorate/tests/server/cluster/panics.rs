//! The detection of panics in the tasks of a server.
//!
//! The program aborts if any task panics. In a test, tokio would only end that task. A test of bad
//! input could then take the closed connection for a rejection, and pass.

use std::cell::Cell;
use std::sync::Once;
use std::{panic, thread};

thread_local! {
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// A guard that fails the test on drop if a task on its thread has panicked.
pub(super) struct PanicCheck(());

impl PanicCheck {
    pub(super) fn new() -> Self {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let report = panic::take_hook();
            panic::set_hook(Box::new(move |info| {
                HAS_PANICKED.set(true);
                report(info);
            }));
        });

        HAS_PANICKED.set(false);
        Self(())
    }
}

impl Drop for PanicCheck {
    fn drop(&mut self) {
        assert!(thread::panicking() || !HAS_PANICKED.get(), "a task has panicked; see above");
    }
}

#[tokio::test]
async fn a_panic_in_a_task_fails_the_test() {
    let check = PanicCheck::new();
    tokio::spawn(async { panic!("a bug in the server") }).await.unwrap_err();
    panic::catch_unwind(|| drop(check)).unwrap_err();
}
