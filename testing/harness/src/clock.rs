//! Wrong wall clocks for single processes, through libfaketime.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// Returns the library, if it is installed.
pub fn library() -> Option<PathBuf> {
    let folders = ["/usr/lib", "/usr/lib64"].into_iter().flat_map(fs::read_dir).flatten().flatten();
    let mut files = folders.flat_map(|folder| {
        ["faketime/libfaketimeMT.so.1", "libfaketimeMT.so.1"].map(|file| folder.path().join(file))
    });
    files.find(|file| file.exists())
}

/// Returns the variables with which a process reads the offset of its wall clock from `file`.
pub fn variables(library: &Path, file: &Path) -> Vec<(&'static str, String)> {
    vec![
        ("LD_PRELOAD", library.display().to_string()),
        ("FAKETIME_TIMESTAMP_FILE", file.display().to_string()),
        ("FAKETIME_CACHE_DURATION", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ("FAKETIME_DISABLE_SHM", "1".to_owned()),
        ("NO_FAKE_STAT", "1".to_owned()),
    ]
}

/// Sets such a clock to the right time plus `seconds`. The process follows within a second.
pub fn set(file: &Path, seconds: i64) -> io::Result<()> {
    let next = file.with_extension("next");
    fs::write(&next, format!("{seconds:+}\n"))?;
    fs::rename(next, file)
}
