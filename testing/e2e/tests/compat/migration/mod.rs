//! Moves of data between etcd and quorate.

mod check;
mod directories;
mod make_mirror;
mod snapshots;
