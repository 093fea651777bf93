//! The exports of the WebAssembly module. One buffer holds the request, and then the response.
//!
//! A panic ends the instance with a trap. The page then reads the buffer, and starts a new one.
#![expect(unsafe_code, reason = "the exports need their plain names")]

use std::cell::RefCell;

use crate::engine;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Sets the length of the buffer, and returns its address.
#[unsafe(no_mangle)]
extern "C" fn buffer_resize(length: usize) -> *mut u8 {
    BUFFER.with_borrow_mut(|buffer| {
        buffer.resize(length, 0);
        buffer.as_mut_ptr()
    })
}

#[unsafe(no_mangle)]
extern "C" fn buffer_length() -> usize {
    BUFFER.with_borrow(Vec::len)
}

/// Replaces the request in the buffer with its response.
#[unsafe(no_mangle)]
extern "C" fn engine_call() {
    std::panic::set_hook(Box::new(|info| BUFFER.set(engine::on_panic(info.payload()).into())));
    let response = engine::call(&String::from_utf8_lossy(&BUFFER.take()));
    BUFFER.set(response.into());
}
