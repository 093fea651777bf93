//! The settings of the program `quorate`.
//!
//! They are a library so that fuzz targets can run their parsers. To embed Raft in another program,
//! use the crate `quorate-node`. To connect to a cluster, use `quorate-client`.

pub mod duration;
pub mod settings;
