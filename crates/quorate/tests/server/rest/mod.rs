//! The REST API and the command language: every call on every member, errors, failovers and the
//! OpenAPI document.

mod browsers;
mod calls;
mod client;
mod counters;
mod dictionary;
mod document;
mod keys;
mod large;
mod leaders;
mod leases;
mod mistakes;
mod pages;
mod queue;
mod rejected;
mod transactions;
