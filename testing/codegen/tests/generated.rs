//! Compares the folders `crates/*/generated` with the output of `build.rs`, or renews them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::{env, fs, io};

const RENEW: &str = "QUORATE_RENEW_CODE";

/// The contents of the files in one folder, by name.
type Files = BTreeMap<OsString, Vec<u8>>;

#[test]
fn the_generated_code_matches_the_proto_files() -> io::Result<()> {
    for name in ["client", "node", "proto", "wire"] {
        let expected = read_folder(&Path::new(env!("OUT_DIR")).join(name))?;
        let copy = Path::new("../../crates").join(name).join("generated");
        if read_folder(&copy)? == expected {
            continue;
        }

        assert!(
            env::var_os(RENEW).is_some(),
            "crates/{name}/generated differs from the .proto files; \
             run '{RENEW}=1 cargo test --workspace --test generated'"
        );
        replace_folder(&copy, &expected)?;
    }
    Ok(())
}

fn read_folder(folder: &Path) -> io::Result<Files> {
    let mut files = Files::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        files.insert(entry.file_name(), fs::read(entry.path())?);
    }
    Ok(files)
}

fn replace_folder(folder: &Path, files: &Files) -> io::Result<()> {
    fs::remove_dir_all(folder)?;
    fs::create_dir(folder)?;
    for (name, content) in files {
        fs::write(folder.join(name), content)?;
    }
    Ok(())
}
