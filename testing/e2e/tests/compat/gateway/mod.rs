//! Tests of the JSON gateway. Only the comparison needs etcd.

mod client;
mod comparison;
mod requests;
mod streams;
mod websocket;
