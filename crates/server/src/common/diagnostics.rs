//! The containment of diagnostics, which must never stop a member.
//!
//! The program aborts after a panic, because a member that has lost a task may look alive and
//! serve nothing. Metrics, the audit log and the backup's uploads serve no client, so their panics
//! are only reported.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicU64;

/// The number of log lines that this process could not write. The program counts them.
pub static LOST_LOG_LINES: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// Runs work that serving does not need. Returns `None` if it panics.
pub fn contain<T>(work: impl FnOnce() -> T) -> Option<T> {
    let was_contained = IS_CONTAINED.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    IS_CONTAINED.set(was_contained);
    result.ok()
}

/// Marks the whole current thread as work that serving does not need.
pub(crate) fn contain_thread() {
    IS_CONTAINED.set(true);
}

/// Returns whether the current thread is inside [`contain`]. A panic hook must then not abort.
#[must_use]
pub fn is_contained() -> bool {
    IS_CONTAINED.get()
}
