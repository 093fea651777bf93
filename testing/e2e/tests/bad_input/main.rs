//! Bad input: invalid settings, data directories, bytes and requests, full or failing disks, and
//! peers from another cluster.
//!
//! In every case no data is lost or changed, and other clients are still served. A one-line error
//! states the cause and the fix.

#![cfg(test)]

mod backup;
mod coordination;
mod data;
mod disk;
mod messages;
mod openapi;
mod peers;
mod records;
mod requests;
mod settings;
mod wire;
