//! `cargo xtask pictures`: renews `docs/images` with screenshots from the tests of the dashboards.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::clear;
use crate::print;

const IMAGES: &str = "docs/images";

/// Runs the tests that save screenshots. Changes no picture unless it can renew all of them.
pub(crate) fn run(root: &Path) -> Result<()> {
    let new = root.join("target/pictures");
    clear(&new)?;
    let status = crate::cargo()
        .args(["test", "--workspace", "--test=cli", "--test=page"])
        .args(["--", "--include-ignored", "follows_the_death"])
        .env("QUORATE_TEST_PICTURES", &new)
        .current_dir(root)
        .status()
        .context("cannot start cargo")?;
    ensure!(status.success(), "the tests of the dashboards failed, so no picture was changed");
    let count = replace(&root.join(IMAGES), &new)?;
    print(&format!("pictures: renewed {count} files in {IMAGES}\n"))
}

/// Copies the pictures of `new` over those of `old`, and returns their number.
fn replace(old: &Path, new: &Path) -> Result<usize> {
    let made = names(new)?;
    let missing: Vec<_> = names(old)?.difference(&made).cloned().collect();
    ensure!(
        missing.is_empty(),
        "no test saved {missing:?}, so no picture was changed; delete the obsolete pictures"
    );
    for name in &made {
        fs::copy(new.join(name), old.join(name))
            .with_context(|| format!("cannot copy {name:?}"))?;
    }
    Ok(made.len())
}

fn names(folder: &Path) -> Result<BTreeSet<OsString>> {
    fs::read_dir(folder)
        .and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect())
        .with_context(|| format!("cannot list {}", folder.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_pictures_are_renewed_or_none() {
        let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let old = old.path();
        let new = new.path();
        fs::write(old.join("a.png"), "old").unwrap();
        fs::write(old.join("b.png"), "old").unwrap();
        fs::write(new.join("a.png"), "new").unwrap();
        assert!(replace(old, new).unwrap_err().to_string().contains("b.png"));
        assert_eq!(fs::read(old.join("a.png")).unwrap(), b"old");

        fs::write(new.join("b.png"), "new").unwrap();
        assert_eq!(replace(old, new).unwrap(), 2);
        assert_eq!(fs::read(old.join("a.png")).unwrap(), b"new");
    }
}
