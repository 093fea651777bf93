//! A sparse archive format for data directories. A log preallocates megabytes of zeros, which the
//! archive omits.
//!
//! A piece is a run of bytes between blocks of zeros. Each file is stored as its name length (2
//! bytes), name, file length (8 bytes), piece count (4 bytes) and pieces. Each piece is stored as
//! its offset (8 bytes), length (4 bytes) and data. All numbers are little-endian.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};
use std::path::Path;

use crate::support::directory;

/// Zeros are left out in blocks of this size.
const BLOCK: usize = 64;

/// Packs the files of a directory into one archive.
pub(crate) fn pack(from: &Path) -> Vec<u8> {
    let mut packed = Vec::new();
    for (path, content) in directory::content(from) {
        let name = path.strip_prefix(from).unwrap().to_str().unwrap();
        let pieces = pieces(&content);
        packed.extend(u16::try_from(name.len()).unwrap().to_le_bytes());
        packed.extend(name.as_bytes());
        packed.extend(u64::try_from(content.len()).unwrap().to_le_bytes());
        packed.extend(u32::try_from(pieces.len()).unwrap().to_le_bytes());
        for (offset, bytes) in pieces {
            packed.extend(u64::try_from(offset).unwrap().to_le_bytes());
            packed.extend(u32::try_from(bytes.len()).unwrap().to_le_bytes());
            packed.extend(bytes);
        }
    }
    packed
}

/// Returns the offset and the bytes of everything between blocks of zeros.
fn pieces(content: &[u8]) -> Vec<(usize, &[u8])> {
    let mut pieces: Vec<(usize, &[u8])> = Vec::new();
    for (number, block) in content.chunks(BLOCK).enumerate() {
        let start = number * BLOCK;
        if block.iter().all(|byte| *byte == 0) {
            continue;
        }
        match pieces.last_mut() {
            Some((offset, bytes)) if *offset + bytes.len() == start => {
                *bytes = &content[*offset..start + block.len()];
            }
            Some(_) | None => pieces.push((start, block)),
        }
    }
    pieces
}

/// Writes the files of a packed directory.
pub(crate) fn unpack(mut packed: &[u8], to: &Path) {
    while !packed.is_empty() {
        let length = u16::from_le_bytes(array(&mut packed));
        let name = str::from_utf8(take(&mut packed, length.into())).unwrap();
        let path = to.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let mut file = File::create(path).unwrap();
        file.set_len(u64::from_le_bytes(array(&mut packed))).unwrap();
        for _ in 0..u32::from_le_bytes(array(&mut packed)) {
            file.seek(SeekFrom::Start(u64::from_le_bytes(array(&mut packed)))).unwrap();
            let length = u32::from_le_bytes(array(&mut packed));
            file.write_all(take(&mut packed, length.try_into().unwrap())).unwrap();
        }
    }
}

fn array<const N: usize>(packed: &mut &[u8]) -> [u8; N] {
    take(packed, N).try_into().unwrap()
}

fn take<'a>(packed: &mut &'a [u8], length: usize) -> &'a [u8] {
    packed.split_off(..length).expect("the file is whole")
}

#[test]
fn a_directory_comes_back_as_it_was() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut sparse = vec![0; 100_000];
    sparse[70..80].fill(1);
    sparse[128] = 2;
    sparse[99_999] = 3;
    fs::create_dir(from.path().join("n1")).unwrap();
    for (name, content) in [("n1/log", &sparse[..]), ("n1/lock", b""), ("short", b"text")] {
        fs::write(from.path().join(name), content).unwrap();
    }
    let packed = pack(from.path());
    assert!(packed.len() < 500, "{}", packed.len());
    unpack(&packed, to.path());
    let names = |directory: &Path| {
        let content = directory::content(directory).into_iter();
        let inside = |path: &Path| path.strip_prefix(directory).unwrap().to_owned();
        content.map(|(path, content)| (inside(&path), content)).collect::<Vec<_>>()
    };
    assert!(names(from.path()) == names(to.path()));
}
