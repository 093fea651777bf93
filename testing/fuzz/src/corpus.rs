//! The saved corpus: one file for each target, and a folder of inputs that once caused a fault.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use prost::Message;
use sha2::{Digest, Sha256};

use crate::targets::Target;

/// The size of the inputs that are saved for one target.
const SAVED_BYTES_MAX: usize = 160_000;

#[derive(Message)]
struct Packed {
    #[prost(bytes = "vec", repeated, tag = "1")]
    inputs: Vec<Vec<u8>>,
}

/// Returns the saved inputs of a target.
pub(crate) fn load(target: &Target) -> Result<Vec<Vec<u8>>> {
    let path = folder("corpus").join(target.name);
    let packed = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let mut inputs = Packed::decode(&packed[..])?.inputs;
    inputs.extend(read_files(&folder("regressions"), &format!("{}-", target.name))?);
    Ok(inputs)
}

/// Writes each seed and each saved input to a file in `directory`.
pub(crate) fn unpack(target: &Target, directory: &Path) -> Result<()> {
    fs::create_dir_all(directory)?;
    for input in (target.seeds)().into_iter().chain(load(target)?) {
        fs::write(directory.join(file_name(&input)), input)?;
    }
    Ok(())
}

/// Saves the files in `directory`. If they exceed the limit, their hashes select a sample.
pub(crate) fn pack(target: &Target, directory: &Path) -> Result<()> {
    let mut inputs = read_files(directory, "")?;
    let seeds = (target.seeds)();
    inputs.sort_by_cached_key(|input| file_name(input));
    let mut bytes = 0;
    inputs.retain(|input| {
        let is_saved = bytes + input.len() <= SAVED_BYTES_MAX && !seeds.contains(input);
        bytes += if is_saved { input.len() } else { 0 };
        is_saved
    });
    Ok(fs::write(folder("corpus").join(target.name), Packed { inputs }.encode_to_vec())?)
}

/// Returns the name under which [`unpack`] writes an input.
pub(crate) fn file_name(input: &[u8]) -> String {
    Sha256::digest(input)[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

fn read_files(directory: &Path, prefix: &str) -> Result<Vec<Vec<u8>>> {
    let mut files = Vec::new();
    let unreadable = || format!("cannot read {}", directory.display());
    for entry in fs::read_dir(directory).with_context(unreadable)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(prefix) {
            files.push(fs::read(entry.path())?);
        }
    }
    Ok(files)
}
