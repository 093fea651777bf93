//! Integration tests of client sessions.

mod damage;
mod keys;
mod lost;
mod model;
mod open;
mod rig;
mod rules;
