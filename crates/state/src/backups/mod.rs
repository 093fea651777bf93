//! The parts of the state that only backups and restores use.

mod bump;
mod continuous;
mod lineage;

pub(crate) use self::bump::apply_bump;
pub use self::bump::{REVISION_BUMP, REVISION_FLOOR_MAX, bump_at, forced_bump_at};
pub use self::continuous::Backups;
pub use self::lineage::{Lineage, Span};
