//! The decisions of a continuous backup (`docs/internals/archive.md`).
//!
//! A leader runs [`lead`], which uploads the log and checkpoints to an *archive*, checks them, and
//! deletes the expired ones. A [`Reader`] restores a point from an archive, or verifies it.
//!
//! This crate has no I/O, no clock and no runtime. Each step is a method of [`Target`], [`Key`] or
//! [`Member`], which its runner implements. The server has one runner, and the simulator another.
//!
//! # Invariants
//!
//! - A leader writes only into folders that have the id of its own term, so two logs cannot mix.
//! - A cluster leaves an archive in which another log has written, and deletes nothing more there.
//! - A name is used only if its tag is authentic, and the size of each download is known before.
//! - Absence is no proof: no error, missing object or foreign name causes a deletion.
//! - A temporary error of the target is retried, and is never reported as damage.
//! - An upload deletes only its own parts. `upload/retention.rs` has all other deletions.
//! - No wall clock alone makes an object expire.

mod bypass;
mod catalog;
mod health;
mod objects;
mod restore;
mod target;
mod upload;

pub use bypass::{Bypass, Clock, RETRY_TIME};
pub use catalog::archive_names;
pub use health::{Observations, Problem, probe};
pub use objects::names::is_archive_name;
pub use restore::{
    EARLIER_RELEASE_ADVICE, End, Executor, Moment, Point, Reader, Restored, Source, Verified,
    format_time,
};
pub use target::{Entry, Error, Key, LISTING_MAX, Target};
pub use upload::lead;
pub use upload::member::{Limits, Member, NewerArchive, Notice, Progress, Settings, Task, View};
pub use upload::retention::RETENTION_DEFAULT;
pub use upload::values::{Gap, Values};
