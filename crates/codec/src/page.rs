//! Pages: the parts of an encoding that can be decoded without their predecessors.

use std::fmt;
use std::io::{self, Read};

/// The size at which a page ends. Damage in a file costs whole pages.
pub const PAGE_BYTES: usize = 16 << 10;

/// One part of an encoding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The knowledge that a decoder needs if it lacks the earlier pages, such as the current key.
    pub context: Vec<u8>,
    /// The encoded bytes.
    pub data: Vec<u8>,
}

/// An encoding that is produced while it is read. As a [`Read`], it has the data of all pages.
pub struct Pages {
    pages: Box<dyn Iterator<Item = io::Result<Page>> + Send>,
    /// The data of the page that [`Read`] has begun.
    current: io::Cursor<Vec<u8>>,
}

impl Pages {
    /// Returns the pages that `next` produces, up to its first `None`.
    pub fn new(mut next: impl FnMut() -> io::Result<Option<Page>> + Send + 'static) -> Self {
        let pages = std::iter::from_fn(move || next().transpose()).fuse();
        Self { pages: Box::new(pages), current: io::Cursor::default() }
    }

    /// Returns the next page, or `None` after the last one.
    ///
    /// # Errors
    /// Fails if the source of the pages fails.
    pub fn next_page(&mut self) -> io::Result<Option<Page>> {
        self.pages.next().transpose()
    }
}

impl Read for Pages {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.position() == self.current.get_ref().len() as u64 {
            let Some(page) = self.next_page()? else { return Ok(0) };
            self.current = io::Cursor::new(page.data);
        }
        self.current.read(buffer)
    }
}

impl fmt::Debug for Pages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pages").finish_non_exhaustive()
    }
}
