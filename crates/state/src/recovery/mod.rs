//! The parts of the state that only backups and restores use.

mod backups;
mod bump;
mod lineage;

pub use self::backups::Backups;
pub(crate) use self::bump::apply_bump;
pub use self::bump::{REVISION_BUMP, REVISION_FLOOR_MAX, bump_at, forced_bump_at};
pub use self::lineage::{Lineage, Span};
