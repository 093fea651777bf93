//! Moves of data between etcd and quorate.

mod mirror;
mod snapshots;
