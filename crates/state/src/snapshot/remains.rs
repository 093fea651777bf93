//! Loading a state from the intact frames of damaged files.

use std::fmt;
use std::io::{self, Read};

use quorate_codec::{Frame, FrameReader};
use quorate_raft::Index;
use quorate_replica::ValueFile;

use super::sections::{Label, Section};
use super::{
    AUTH, DELTA, KEYS, MESSAGES, Parts, ReadError, TOPICS, VALUES, after_magic, invalid,
    load_store, spool_value_file,
};
use crate::ServerState;
use crate::salvage::{Loss, Salvage};

/// The intact parts of one state. They may come from several checkpoints, but none from a later
/// state.
pub struct Remains {
    /// The empty state that receives the parts.
    state: ServerState,
    parts: Parts,
    store: quorate_store::Remains,
    messages: quorate_queue::Remains,
    /// The parts of the head that have not appeared yet.
    absent: Vec<Loss>,
}

impl Remains {
    /// Begins with an `empty` state, whose spool receives the large values.
    #[must_use]
    pub fn new(empty: ServerState) -> Self {
        Self {
            store: quorate_store::Remains::new(empty.store()),
            state: empty,
            parts: Parts::default(),
            messages: quorate_queue::Remains::default(),
            absent: vec![Loss::Sessions, Loss::Users, Loss::Topics],
        }
    }

    /// Adds a value file, which may be damaged. Of two that overlap, the first one is preferred.
    pub fn add_value_file(&mut self, file: ValueFile) {
        self.store.add_value_file(file);
    }

    /// Adds the intact frames of a backup, a head or a delta. `from` must return other bytes for
    /// those that it has lost. Returns whether any frame was intact.
    ///
    /// # Errors
    /// Fails if the input or the spool fails, or if an intact frame has an unknown format.
    pub fn read(&mut self, from: &mut dyn Read) -> Result<bool, ReadError> {
        let mut frames = Intact { reader: FrameReader::new(from), next: None, hole_bytes: 0 };
        let mut has_frames = false;

        while let Some(frame) = frames.next_if(|_| true)? {
            has_frames = true;
            match Label::decode(&frame.label) {
                DELTA => self.store.add_delta_page(&frame.page)?,
                KEYS => self.store.add_last_page(&frame.page)?,
                MESSAGES => self.messages.add_page(&frame.page)?,
                VALUES => self.read_values(frame, &mut frames)?,
                _ => self.read_whole(frame, &mut frames)?,
            }
        }
        Ok(has_frames)
    }

    fn read_values(&mut self, frame: Frame, frames: &mut Intact<'_>) -> io::Result<()> {
        let context = frame.page.context.clone();
        let mut body = WithHoles { frames, frame, position: 0 };

        let file = spool_value_file(&context, &mut body, self.state.store())?;
        self.store.add_value_file(file);
        Ok(())
    }

    /// Reads a section that is useless if any of its frames is lost.
    fn read_whole(&mut self, mut whole: Frame, frames: &mut Intact<'_>) -> Result<(), ReadError> {
        // The unused parts before the users have no section, so only this proves them complete.
        if Label::decode(&whole.label) == AUTH && !frames.reader.has_skipped() {
            self.on_found(&Loss::Sessions);
        }

        while !whole.is_last {
            let end = whole.start + whole.page.data.len() as u64;
            let continues = |next: &Frame| next.label == whole.label && next.start == end;
            let Some(next) = frames.next_if(continues)? else { return Ok(()) };

            whole.page.data.extend(next.page.data);
            whole.is_last = next.is_last;
        }
        if whole.start != 0 {
            return Ok(());
        }

        match Label::decode(&whole.label) {
            AUTH => self.on_found(&Loss::Users),
            TOPICS => self.on_found(&Loss::Topics),
            _ => {}
        }
        let no_frame = &mut || Ok(None);
        self.parts.read_section(&mut Section::new(whole, no_frame), self.state.store(), load_store)
    }

    fn on_found(&mut self, part: &Loss) {
        self.absent.retain(|absent| absent != part);
    }

    /// Builds the state, which is that after the entry `index`.
    ///
    /// # Errors
    /// Fails if the spool fails, or if the parts are not those of one history.
    pub fn finish(self, index: Index) -> Result<Salvage, ReadError> {
        let Self { mut state, mut parts, store, messages, absent: mut losses } = self;
        losses.extend(parts.missing.drain(..).map(Loss::Recorded));

        let topics_head = std::mem::take(&mut parts.topics_head);
        if losses.contains(&Loss::Topics) {
            parts.topics = messages.without_head()?;
        } else if !topics_head.is_empty() {
            let mut lost = Vec::new();
            parts.topics = messages.with_head(after_magic(&topics_head)?, &mut lost)?;
            losses.extend(lost.into_iter().map(Loss::Messages));
        }

        let store = store.finish(state.store())?;
        parts.store = Some(store.loaded);
        let has_history = store.gaps.is_empty() && store.unknown_leases.is_none();
        losses.extend(store.gaps.into_iter().map(Loss::Changes));
        if 0 < store.rebuilt_keys {
            losses.push(Loss::Versions { keys: store.rebuilt_keys });
        }
        if let Some(leases) = store.unknown_leases {
            losses.push(Loss::EmptyLeases);
            losses.extend(leases.into_iter().map(Loss::Lease));
        }
        if !has_history {
            losses.push(Loss::History);
        }

        state.replace(parts.finish()?);
        Ok(Salvage { state, index, missing: losses })
    }
}

impl fmt::Debug for Remains {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Remains").field("absent", &self.absent).finish_non_exhaustive()
    }
}

/// The intact frames of a stream.
struct Intact<'a> {
    reader: FrameReader<&'a mut dyn Read>,
    /// A frame that was read, but belongs to the next section.
    next: Option<Frame>,
    /// The number of zeros that have replaced lost frames.
    hole_bytes: u64,
}

impl Intact<'_> {
    fn next_if(&mut self, is_wanted: impl FnOnce(&Frame) -> bool) -> io::Result<Option<Frame>> {
        if self.next.is_none() {
            self.next = self.reader.next_intact()?;
        }
        Ok(self.next.take_if(|frame| is_wanted(frame)))
    }

    /// Fills `hole` with zeros. Each lost frame had its own bytes in the stream, so all holes
    /// together cannot exceed the stream. Without that bound, a small file could fill the disk.
    fn fill_hole(&mut self, hole: &mut [u8]) -> io::Result<()> {
        self.hole_bytes += hole.len() as u64;
        if self.reader.offset() < self.hole_bytes {
            return Err(invalid("the frames claim more lost data than the file can have held"));
        }

        hole.fill(0);
        Ok(())
    }
}

/// The body of a value file, with zeros for its lost frames. Its blocks have their own checksums.
struct WithHoles<'f, 'a> {
    frames: &'f mut Intact<'a>,
    frame: Frame,
    /// The number of bytes that were returned.
    position: u64,
}

impl Read for WithHoles<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.frame.start + self.frame.page.data.len() as u64 <= self.position {
            let Frame { label, page, .. } = &self.frame;
            let continues =
                |next: &Frame| next.label == *label && next.page.context == page.context;
            let Some(next) = self.frames.next_if(continues)? else { return Ok(0) };
            self.frame = next;
        }

        let count = match self.position.checked_sub(self.frame.start) {
            Some(offset) => {
                let mut data = io::Cursor::new(&self.frame.page.data);
                data.set_position(offset);
                data.read(buffer)?
            }
            None => {
                let hole_bytes = usize::try_from(self.frame.start - self.position);
                let count = buffer.len().min(hole_bytes.unwrap_or(usize::MAX));
                self.frames.fill_hole(&mut buffer[..count])?;
                count
            }
        };

        self.position += count as u64;
        Ok(count)
    }
}
