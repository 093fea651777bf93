//! Building a store without its log: from an etcd database, or from damaged checkpoints.

mod estimate;
mod import;
mod salvage;

pub use estimate::Estimate;
pub use import::{Import, ImportError};
pub use salvage::{Gap, Remains, Salvaged};
