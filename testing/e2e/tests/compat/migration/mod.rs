//! Moves of data between etcd and quorate.

mod check;
mod directories;
mod mirror;
mod snapshots;
