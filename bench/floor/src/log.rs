//! One file that is written in a circle, so that no sync has to allocate space.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;

const FILE_BYTES: u64 = 64 << 20;
const PAGE: [u8; 4096] = [0; 4096];

pub(crate) struct Log {
    file: File,
    offset: u64,
}

impl Log {
    pub(crate) fn create(directory: &str) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let file = File::create(format!("{directory}/log"))?;

        // After one large write, Linux would cache the file in large units. Each small batch would
        // then dirty a whole unit.
        for offset in (0..FILE_BYTES).step_by(PAGE.len()) {
            file.write_all_at(&PAGE, offset)?;
        }
        file.sync_all()?;
        Ok(Self { file, offset: 0 })
    }

    /// Writes and syncs `bytes`, unless the slice is empty.
    pub(crate) fn store(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        if FILE_BYTES < self.offset + bytes.len() as u64 {
            self.offset = 0;
        }

        self.file.write_all_at(bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        self.file.sync_data()
    }
}
