//! The engine of this thread, with responses as JSON.

use std::any::Any;
use std::cell::Cell;

use quorate_playground::{Playground, describe_panic};
use serde_json::json;

thread_local! {
    static ENGINE: Cell<Playground> = Cell::default();
}

/// Answers a request of the page. After a panic, the next request uses a new engine.
pub(crate) fn call(request: &str) -> String {
    let mut engine = ENGINE.take();
    let response = serde_json::to_string(&engine.call(request));
    ENGINE.set(engine);
    response.unwrap_or_else(|error| json!({ "error": error.to_string() }).to_string())
}

/// Returns the response to a request that has panicked. The page then shows the state before that.
pub(crate) fn on_panic(payload: &(dyn Any + Send)) -> String {
    let (at, message) = describe_panic(payload);
    json!({ "panic": { "at": at, "message": message } }).to_string()
}
