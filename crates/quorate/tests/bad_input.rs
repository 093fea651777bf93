//! Bad input: invalid settings, data directories, bytes and requests, full or failing disks, and
//! peers from another cluster.
//!
//! In every case no data is lost or changed, and other clients are still served. A one-line error
//! states the cause and the fix.

#[cfg(test)]
mod support;

#[cfg(test)]
#[path = "support/bad_input/settings.rs"]
mod settings;

#[cfg(test)]
#[path = "support/bad_input/data.rs"]
mod data;

#[cfg(test)]
#[path = "support/bad_input/wire.rs"]
mod wire;

#[cfg(test)]
#[path = "support/bad_input/requests.rs"]
mod requests;

#[cfg(test)]
#[path = "support/bad_input/disk.rs"]
mod disk;

#[cfg(test)]
#[path = "support/bad_input/peers.rs"]
mod peers;

#[cfg(test)]
#[path = "support/bad_input/backup.rs"]
mod backup;
