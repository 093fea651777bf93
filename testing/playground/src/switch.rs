//! The selection of a planted bug. `cargo playground` replaces this file in its patched copy of the
//! sources, so the production code has no switch.

/// Activates a planted bug on this thread, or none. Returns false if this build lacks the bug.
pub(super) const fn select(bug: Option<&str>) -> bool {
    bug.is_none()
}
