//! The documentation: its site and its pictures.

pub(crate) mod markdown;
pub(crate) mod pictures;
pub(crate) mod site;

use std::fs;
use std::path::Path;

use anyhow::Context;

/// The table of contents, on a code host and in the site.
pub(crate) const CONTENTS: &str = "docs/README.md";
/// The first page of the site.
pub(crate) const HOME: &str = "README.md";

/// Removes `folder` with its content, and creates it again.
fn clear(folder: &Path) -> anyhow::Result<()> {
    let removed = if folder.exists() { fs::remove_dir_all(folder) } else { Ok(()) };
    removed
        .and_then(|()| fs::create_dir_all(folder))
        .with_context(|| format!("cannot clear {}", folder.display()))
}
