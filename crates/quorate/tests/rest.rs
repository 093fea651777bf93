//! End-to-end tests of the REST API and the command language: every call on every member, errors,
//! failovers and the OpenAPI document.

#[cfg(test)]
mod support;

#[cfg(test)]
#[path = "rest/ask.rs"]
mod ask;

#[cfg(test)]
#[path = "rest/browsers.rs"]
mod browsers;

#[cfg(test)]
#[path = "rest/calls.rs"]
mod calls;

#[cfg(test)]
#[path = "rest/dictionary.rs"]
mod dictionary;

#[cfg(test)]
#[path = "rest/document.rs"]
mod document;

#[cfg(test)]
#[path = "rest/keys.rs"]
mod keys;

#[cfg(test)]
#[path = "rest/leaders.rs"]
mod leaders;

#[cfg(test)]
#[path = "rest/refused.rs"]
mod rejected;

#[cfg(test)]
#[path = "rest/repl.rs"]
mod repl;
