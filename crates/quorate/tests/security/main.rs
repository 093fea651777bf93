//! End-to-end tests of TLS (`docs/tls.md`) and of users and roles (`docs/users.md`).

#![cfg(test)]

mod access;
mod certificates;
mod clients;
mod listeners;
mod login;
mod peers;
mod recovery;
#[path = "../support/mod.rs"]
mod support;
