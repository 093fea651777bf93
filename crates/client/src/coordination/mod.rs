//! Watches, the renewal of leases, and the locks and elections that are built on them.

mod election;
mod keep_alive;
mod lock;
mod watch;

pub use election::{Election, Leadership, Observer};
pub use keep_alive::KeepAlive;
pub use lock::{Lock, LockGuard};
pub use watch::{Changes, Watch, WatchOptions};
