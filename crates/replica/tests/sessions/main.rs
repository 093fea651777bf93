//! Integration tests of client sessions.

mod damage;
mod keys;
mod model;
mod pending;
mod rig;
mod rules;
mod undecodable;
mod usage;
