//! End-to-end tests of TLS (`docs/operating/security.md`) and of users and roles
//! (`docs/operating/security.md#users`).

#![cfg(test)]

mod access;
mod certificates;
mod clients;
mod listeners;
mod login;
mod peers;
mod recovery;
