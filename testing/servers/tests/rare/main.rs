//! The slow tests of whole servers, whose cases are rare. `cargo test` omits them, and has the
//! usual cases in `crates/quorate/tests/server`.
#![cfg(test)]

mod background;
mod catch_up;
mod damage;
mod interruptions;
mod minority;
