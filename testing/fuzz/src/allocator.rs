//! An allocator with a limit, which turns a trusted length field or a leak into a crash.
//!
//! A limit on resident memory would miss a large buffer that is reserved but never filled.
#![expect(unsafe_code, reason = "an allocator cannot be written without it")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::ptr;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The limit for all live allocations of the process.
const BYTES_MAX: usize = 64 << 20;

/// The highest sum of the live allocations and one request, since the last [`measure`] began.
static PEAK_BYTES: AtomicUsize = AtomicUsize::new(0);

#[global_allocator]
static ALLOCATOR: Limited = Limited(AtomicUsize::new(0));

struct Limited(AtomicUsize);

/// Runs `action`. Also returns the most memory that it has requested at one time, in any thread.
pub(crate) fn measure<T>(action: impl FnOnce() -> T) -> (T, usize) {
    let before = ALLOCATOR.0.load(Ordering::Relaxed);
    PEAK_BYTES.store(before, Ordering::Relaxed);

    let result = action();
    (result, PEAK_BYTES.load(Ordering::Relaxed) - before)
}

// SAFETY: All memory comes from the system's allocator, and returns to it with the same layout.
unsafe impl GlobalAlloc for Limited {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let used = self.0.fetch_add(layout.size(), Ordering::Relaxed);
        // Include a refused request, because its caller may turn the refusal into an error.
        PEAK_BYTES.fetch_max(used.saturating_add(layout.size()), Ordering::Relaxed);
        // A backtrace needs much memory.
        if BYTES_MAX < used.saturating_add(layout.size()) && !std::thread::panicking() {
            self.0.fetch_sub(layout.size(), Ordering::Relaxed);
            return ptr::null_mut();
        }
        // SAFETY: The caller guarantees that the size is not zero.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        self.0.fetch_sub(layout.size(), Ordering::Relaxed);
        // SAFETY: The caller guarantees that `alloc` returned the pointer for this layout.
        unsafe { System.dealloc(pointer, layout) }
    }
}
