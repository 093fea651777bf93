//! The JSON gateway.

mod requests;
mod streams;
