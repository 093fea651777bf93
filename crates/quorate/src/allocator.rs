//! The global allocator.
//!
//! Several threads allocate and free the store's data. glibc would not reuse the memory of one
//! thread for another, so a member could grow to twice its size after a restart.
//!
//! By default, mimalloc defers the cleanup after a large compaction, and any thread may have to do
//! it. That took up to 50 ms on the driver thread. A dedicated thread does the cleanup instead.
#![expect(unsafe_code, reason = "mimalloc has no safe interface for its options and its cleanup")]

use std::ffi::c_long;
use std::time::Duration;
use std::{io, thread};

use libmimalloc_sys::{
    mi_collect, mi_option_page_max_reclaim, mi_option_purge_delay, mi_option_set_default,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The milliseconds after which any thread returns free memory to the system. It is long, so that
/// the cleanup thread comes first.
const PURGE_DELAY_MILLIS: c_long = 60_000;

/// The number of pages of one size that a thread adopts by freeing memory in them. By default, it
/// has no limit.
const RECLAIMED_PAGES_MAX: c_long = 8;

/// The interval of the cleanup thread, which is far below the purge delay.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// Sets the options, unless the environment sets them. Call this before starting any thread.
pub(crate) fn configure() {
    // SAFETY: The calls only store two integers, and no other thread exists to read them.
    unsafe {
        mi_option_set_default(mi_option_purge_delay, PURGE_DELAY_MILLIS);
        mi_option_set_default(mi_option_page_max_reclaim, RECLAIMED_PAGES_MAX);
    }
}

/// Starts the thread that returns free memory to the system.
pub(crate) fn start_purging() -> io::Result<()> {
    thread::Builder::new().name("quorate-purge".into()).spawn(purge_periodically)?;
    Ok(())
}

/// Returns free memory to the system after each [`PURGE_INTERVAL`], until the process ends.
fn purge_periodically() {
    // mimalloc ignores the calls of a thread that has never allocated.
    std::hint::black_box(Box::new(0));

    loop {
        thread::sleep(PURGE_INTERVAL);

        // SAFETY: The call is thread-safe, and affects only memory that was already freed.
        unsafe { mi_collect(true) };
    }
}
