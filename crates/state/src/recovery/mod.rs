//! The parts of the state that only backups and restores use. Each needs cluster version 0.3.

mod backups;
mod bump;
mod lineage;

pub use self::backups::Backups;
pub(crate) use self::bump::apply_bump;
pub use self::bump::{RELEASE_WITH_BUMP, REVISION_BUMP, REVISION_FLOOR_MAX, bump_at};
pub use self::lineage::{Lineage, RELEASE_WITH_LINEAGE, Span};
