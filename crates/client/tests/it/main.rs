//! Tests of the client against fake servers.

mod retries;
mod sessions;
mod streams;
