//! The command language of `POST /executeCommand` and `quorate repl`, and the conversion between
//! JSON and stored bytes.
//!
//! - [`Command`] is a parsed line. [`execute()`] runs it against a [`Target`]: the local member in
//!   the server, or a client in the CLI.
//! - [`json`] converts values and messages to and from JSON.
//!
//! Invariants:
//! - A line has the same meaning over HTTP and in a terminal. `quorate put --pairs` and `PUT /kv`
//!   store the same bytes.
//! - Parsing any input returns either a command or an error that explains the correct syntax.
//!
//! Transport and response formats are left to the callers.

mod execute;
pub mod json;
mod parse;
mod verb;
mod words;

pub use execute::{Failure, Outcome, Target, execute};
pub use parse::{Command, ParseError};
pub use verb::{Verb, help};
pub use words::{Token, quoted, words};
