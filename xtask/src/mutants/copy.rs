//! The copy of the sources that is patched, in `target/mutants/tree`.
//!
//! Only files that differ are written, so cargo rebuilds only the crates that changed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail};

use super::patch::Mutant;

#[derive(Debug)]
pub(crate) struct SourceCopy {
    root: PathBuf,
    /// The lock that keeps other commands from patching the same copy.
    _lock: Option<File>,
}

/// An applied patch. Dropping it restores the original files.
#[derive(Debug)]
pub(crate) struct Patched {
    originals: Vec<(PathBuf, Vec<u8>)>,
}

impl SourceCopy {
    /// Makes the copy equal to the sources in `root`.
    pub(crate) fn make(root: &Path) -> anyhow::Result<Self> {
        Self::make_in(root, "target/mutants/tree", &BTreeMap::new())
    }

    /// Makes a copy in `folder`, in which the files in `replaced` have other texts.
    pub(crate) fn make_in(
        root: &Path,
        folder: &str,
        replaced: &BTreeMap<String, String>,
    ) -> anyhow::Result<Self> {
        std::fs::create_dir_all(root.join(folder))?;
        let lock = File::create(root.join(folder).with_extension("lock"))?;
        lock.try_lock().with_context(|| format!("another command uses {folder}; wait for it"))?;
        let copy = Self { root: root.join(folder), _lock: Some(lock) };
        let files = sources(root)?;
        for file in &files {
            copy.update(root, file, file.to_str().and_then(|name| replaced.get(name)))?;
        }
        for file in walk(&copy.root, &[])? {
            if !files.contains(&file) {
                copy.remove(&file)?;
            }
        }
        Ok(copy)
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Removes a file, and the folders that become empty. Cargo would take the empty folder of a
    /// removed crate for a broken member of the workspace.
    fn remove(&self, file: &Path) -> std::io::Result<()> {
        std::fs::remove_file(self.root.join(file))?;

        for folder in file.ancestors().skip(1) {
            let has_other_files = std::fs::remove_dir(self.root.join(folder)).is_err();
            if has_other_files {
                break;
            }
        }
        Ok(())
    }

    fn update(&self, root: &Path, file: &Path, text: Option<&String>) -> anyhow::Result<()> {
        let replaced = text.map(|text| Ok(text.clone().into_bytes()));
        let Ok(bytes) = replaced.unwrap_or_else(|| std::fs::read(root.join(file))) else {
            // The file was deleted but is still tracked, or it is a link to a folder.
            return Ok(());
        };
        let target = self.root.join(file);
        if std::fs::read(&target).ok().as_ref() == Some(&bytes) {
            return Ok(());
        }
        if let Some(folder) = target.parent() {
            std::fs::create_dir_all(folder)?;
        }
        std::fs::write(&target, bytes).with_context(|| format!("cannot write {}", target.display()))
    }

    /// Patches the copy.
    pub(crate) fn apply(&self, mutant: &Mutant) -> anyhow::Result<Patched> {
        let advice =
            || format!("{} does not apply; adapt it to the sources, or delete it", mutant.file());
        let mut originals = Vec::new();
        for file in &mutant.files {
            let path = self.root.join(file);
            let bytes = std::fs::read(&path).with_context(advice)?;
            originals.push((path, bytes));
        }
        self.git_apply(&mutant.text).with_context(advice)?;
        let patched = Patched { originals };
        for (path, original) in &patched.originals {
            if std::fs::read(path)? == *original {
                bail!("{} changes nothing in {}", mutant.file(), path.display());
            }
        }
        Ok(patched)
    }

    /// Replaces the text of some files.
    pub(crate) fn replace(&self, files: &BTreeMap<String, String>) -> anyhow::Result<Patched> {
        let mut patched = Patched { originals: Vec::new() };
        for (file, text) in files {
            let path = self.root.join(file);
            patched.originals.push((path.clone(), std::fs::read(&path)?));
            std::fs::write(path, text)?;
        }
        Ok(patched)
    }

    fn git_apply(&self, text: &str) -> anyhow::Result<()> {
        let mut child = Command::new("git")
            .args(["apply", "--whitespace=nowarn", "-"])
            .current_dir(&self.root)
            // Otherwise git would resolve the paths against the enclosing repository.
            .env("GIT_CEILING_DIRECTORIES", self.root.parent().unwrap_or(&self.root))
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context("cannot start git, which applies the patches; install git")?;
        if let Some(mut input) = child.stdin.take() {
            // If git exits early, its exit status reports the error.
            drop(input.write_all(text.as_bytes()));
        }
        let output = child.wait_with_output()?;
        if !output.status.success() {
            bail!("{}", String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; "));
        }
        Ok(())
    }
}

impl Drop for Patched {
    fn drop(&mut self) {
        for (path, bytes) in &self.originals {
            // The next run compares every file, so nothing is lost if this fails.
            drop(std::fs::write(path, bytes));
        }
    }
}

/// Returns the files that git tracks or would track. Without git, returns all except build output.
fn sources(root: &Path) -> anyhow::Result<BTreeSet<PathBuf>> {
    let output = Command::new("git")
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .current_dir(root)
        .output();
    let files = match output {
        Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout)
            .split_terminator('\0')
            .map(PathBuf::from)
            .collect(),
        Ok(_) | Err(_) => walk(root, &["target", ".git"])?,
    };
    if !files.contains(Path::new("Cargo.toml")) {
        bail!("{} holds no Cargo.toml; run this inside the project's checkout", root.display());
    }
    Ok(files)
}

/// Returns all files below `root`, except those in the folders `without`.
fn walk(root: &Path, without: &[&str]) -> anyhow::Result<BTreeSet<PathBuf>> {
    let mut files = BTreeSet::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        let entries = match std::fs::read_dir(root.join(&folder)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error.into()),
        };
        for entry in entries {
            let entry = entry?;
            let path = folder.join(entry.file_name());
            if !entry.file_type()?.is_dir() {
                files.insert(path);
            } else if !without.iter().any(|name| path == Path::new(name)) {
                folders.push(path);
            }
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::patch;

    const PATCH: &str = "\
rule: one is one
checker: assertion
group: read

--- a/src/a.rs
+++ b/src/a.rs
@@ -1,3 +1,3 @@
 fn one() -> u32 {
-    1
+    2
 }
";

    /// Creates a source tree in the target folder, which git ignores.
    fn tree(name: &str) -> SourceCopy {
        let root = crate::root().join("target/mutants/tests").join(name).join("tree");
        std::fs::create_dir_all(root.join("src")).expect("the folder can be made");
        std::fs::write(root.join("src/a.rs"), "fn one() -> u32 {\n    1\n}\n").expect("written");
        SourceCopy { root, _lock: None }
    }

    #[test]
    fn a_removed_file_leaves_no_empty_folder() {
        let copy = tree("removed");
        let file = Path::new("crate/src/lib.rs");
        std::fs::create_dir_all(copy.root.join("crate/src")).expect("the folder can be made");
        std::fs::write(copy.root.join(file), "").expect("written");

        copy.remove(file).expect("it exists");

        assert!(!copy.root.join("crate").exists());
        assert!(copy.root.join("src/a.rs").exists());
    }

    #[test]
    fn a_patch_goes_in_and_out() {
        let copy = tree("in-and-out");
        let text = || std::fs::read_to_string(copy.root.join("src/a.rs")).expect("it is there");
        let before = text();
        let patched = copy.apply(&patch::parse("a", PATCH).expect("good")).expect("it applies");
        assert!(text().contains('2'));
        drop(patched);
        assert_eq!(text(), before);
    }

    #[test]
    fn a_patch_that_does_not_fit_changes_nothing_and_is_named() {
        let copy = tree("no-fit");
        let other = PATCH.replace("-    1", "-    3");
        let error = copy.apply(&patch::parse("other", &other).expect("good")).expect_err("no fit");
        assert!(
            format!("{error:#}").starts_with("testing/mutants/other.patch does not apply"),
            "{error:#}"
        );
        let missing = PATCH.replace("src/a.rs", "src/b.rs");
        assert!(copy.apply(&patch::parse("b", &missing).expect("good")).is_err());
        let text = std::fs::read_to_string(copy.root.join("src/a.rs")).expect("it is there");
        assert!(text.contains('1'));
    }
}
