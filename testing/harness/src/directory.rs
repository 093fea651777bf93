//! Helpers that read a data directory and detect changes to it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Returns every file below a directory with its contents.
pub fn content(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(content(&path));
        } else {
            files.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    files
}

/// Returns the log and the checkpoints in the directory of [`crate::Member::files`]. A running
/// member changes its other files, such as its record of events, at any time.
pub fn replicated_files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "seg" || extension == "snap") {
            files.insert(path.clone(), fs::read(&path).unwrap());
        }
    }

    assert!(!files.is_empty(), "{} has no log", directory.display());
    files
}

/// Returns the name of a file that differs, if any. The contents are too large to print.
pub fn difference(
    before: &BTreeMap<PathBuf, Vec<u8>>,
    after: &BTreeMap<PathBuf, Vec<u8>>,
) -> Option<String> {
    let names = before.keys().chain(after.keys());
    names
        .into_iter()
        .find(|name| before.get(*name) != after.get(*name))
        .map(|name| name.display().to_string())
}

/// Returns the newest log segment that has been written to.
pub fn newest_segment(directory: &Path) -> PathBuf {
    let is_written = |path: &PathBuf| {
        let name = path.extension().is_some_and(|extension| extension == "seg");
        name && fs::read(path).unwrap().starts_with(b"quorlg\r\n")
    };
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries.filter(is_written).max().expect("there is a segment")
}
