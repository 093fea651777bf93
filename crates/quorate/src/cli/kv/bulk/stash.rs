//! The values of a large revert, which wait in a temporary file until they are written.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::FileExt;

use quorate_backup::Scratch;

use super::change::Change;
use super::write::Write;

/// The values that stay in memory, so that a small revert needs no writable directory.
const MEMORY_BYTES_MAX: usize = 16 << 20;

/// The values of some writes. They return in the order in which they were added.
#[derive(Default)]
pub(super) struct Stash {
    /// The size of all added values, including those that have stayed in their writes.
    bytes: usize,
    /// The length of each write's value in the file, or 0.
    lengths: VecDeque<usize>,
    file: Option<BufWriter<File>>,
    /// The offset of the next value that returns.
    offset: u64,
}

impl Stash {
    /// Returns the size of the values that are in the file.
    pub(super) fn stashed_bytes(&self) -> usize {
        self.lengths.iter().sum()
    }

    /// Moves the value of a write to the file, unless it fits into the memory.
    pub(super) fn add(&mut self, write: &mut Write) -> io::Result<()> {
        let Change::Put { value, .. } = &mut write.change else {
            self.lengths.push_back(0);
            return Ok(());
        };

        self.bytes += value.len();
        let stashed =
            if self.bytes <= MEMORY_BYTES_MAX { Default::default() } else { std::mem::take(value) };
        self.lengths.push_back(stashed.len());
        if stashed.is_empty() {
            return Ok(());
        }

        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(BufWriter::new(Scratch::default().file()?)),
        };
        file.write_all(&stashed)
    }

    /// Returns the next of the added `writes` with their values, as many as fit into the memory.
    pub(super) fn take(
        &mut self,
        writes: &mut impl Iterator<Item = Write>,
    ) -> io::Result<Vec<Write>> {
        let mut taken = Vec::new();
        let mut bytes = 0;

        while bytes < MEMORY_BYTES_MAX
            && let Some(mut write) = writes.next()
        {
            let length = self.lengths.pop_front().expect("each write was added");
            if let (1.., Change::Put { value, .. }) = (length, &mut write.change) {
                *value = self.read(length)?.into();
            }

            bytes += length;
            taken.push(write);
        }
        Ok(taken)
    }

    fn read(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let file = self.file.as_mut().expect("a value was written");
        file.flush()?;

        let mut value = vec![0; length];
        file.get_ref().read_exact_at(&mut value, self.offset)?;
        self.offset += length as u64;
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_above_the_limit_leave_the_memory_and_return_in_order() {
        let change = |number: u8| match number % 5 {
            0 => Change::Delete(vec![number].into()),
            1 => Change::Put { key: vec![number].into(), value: "".into(), lease: 0 },
            _ => Change::Put {
                key: vec![number].into(),
                value: vec![number; 1 << 20].into(),
                lease: 0,
            },
        };

        let mut stash = Stash::default();
        let mut writes: Vec<_> =
            (0..70).map(|number| Write { change: change(number), expected: None }).collect();
        writes.iter_mut().for_each(|write| stash.add(write).unwrap());
        assert_eq!(stash.stashed_bytes(), (42 << 20) - MEMORY_BYTES_MAX);

        let mut writes = writes.into_iter();
        let parts = [(); 3].map(|()| stash.take(&mut writes).unwrap());
        assert!(!parts[1].is_empty() && parts[2].is_empty());
        assert!(parts.into_iter().flatten().map(|write| write.change).eq((0..70).map(change)));
    }
}
