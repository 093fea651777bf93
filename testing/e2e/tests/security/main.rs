//! End-to-end tests of TLS (`docs/operating/tls.md`) and of users and roles
//! (`docs/operating/users.md`).

#![cfg(test)]

mod access;
mod certificates;
mod clients;
mod listeners;
mod login;
mod peers;
mod recovery;
