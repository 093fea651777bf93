//! The downloads of a reader. Several run at once, because each one waits for the network.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::ops::Range;

use bytes::{Buf, Bytes};
use futures_util::future::join_all;
use quorate_log::Block;

use super::{Executor, Reader};
use crate::objects::Archive;
use crate::objects::content::{Content, Log};
use crate::objects::names::LogObject;
use crate::{Error, Target};

/// The number of log objects that are downloaded at once, and their size unless there is only one.
pub(super) const DOWNLOADS_MAX: usize = 16;
const DOWNLOAD_BYTES_MAX: u64 = 64 << 20;

/// The number of parts that are downloaded at once.
const PARTS_MAX: usize = 4;

/// An upper bound on the log objects that a member writes.
const LOG_BYTES_MAX: u64 = 2 * Block::BYTES_MAX;

impl<'a, T: Target, E: Executor> Reader<'a, T, E> {
    pub(super) async fn get_log(
        &self,
        archive: &Archive<'a, T>,
        object: LogObject,
    ) -> Result<Option<Log>, Error> {
        if LOG_BYTES_MAX < object.bytes {
            return Ok(None);
        }
        archive.get_log(object).await
    }
}

/// A log object after its download.
pub(super) struct Downloaded {
    pub(super) object: LogObject,
    /// The content, unless it is damaged.
    pub(super) log: Option<Log>,
}

/// A sequence of log objects, which are downloaded in batches.
pub(super) struct Logs<'r, 'a, T, E> {
    reader: &'r Reader<'a, T, E>,
    archive: &'r Archive<'a, T>,
    waiting: VecDeque<LogObject>,
    downloaded: VecDeque<Downloaded>,
}

impl<'r, 'a, T: Target, E: Executor> Logs<'r, 'a, T, E> {
    pub(super) fn new(
        reader: &'r Reader<'a, T, E>,
        archive: &'r Archive<'a, T>,
        objects: Vec<LogObject>,
    ) -> Self {
        Self { reader, archive, waiting: objects.into(), downloaded: VecDeque::new() }
    }

    pub(super) fn next(&mut self) -> Result<Option<Downloaded>, Error> {
        if self.downloaded.is_empty() {
            self.download()?;
        }
        Ok(self.downloaded.pop_front())
    }

    fn download(&mut self) -> Result<(), Error> {
        let mut batch = Vec::new();
        let mut bytes = 0_u64;
        while batch.len() < DOWNLOADS_MAX
            && bytes < DOWNLOAD_BYTES_MAX
            && let Some(object) = self.waiting.pop_front()
        {
            bytes = bytes.saturating_add(object.bytes);
            batch.push(object);
        }

        let logs = join_all(batch.iter().map(|object| self.reader.get_log(self.archive, *object)));
        for (object, log) in batch.iter().zip(self.reader.executor.block_on(logs)) {
            self.downloaded.push_back(Downloaded { object: *object, log: log? });
        }
        self.reader.on_download(bytes);
        Ok(())
    }
}

/// The encoded state of a checkpoint, or one of its value files.
pub(super) struct Parts<'r, 'a, T, E> {
    reader: &'r Reader<'a, T, E>,
    archive: &'r Archive<'a, T>,
    content: Content,
    waiting: Range<u64>,
    downloaded: VecDeque<Bytes>,
    /// The error of the target, which proves no damage.
    pub(super) failure: Option<Error>,
    /// True if a part was missing, damaged or forged.
    pub(super) is_damaged: bool,
}

impl<'r, 'a, T: Target, E: Executor> Parts<'r, 'a, T, E> {
    pub(super) fn new(
        reader: &'r Reader<'a, T, E>,
        archive: &'r Archive<'a, T>,
        content: Content,
    ) -> Self {
        let waiting = 0..content.size.parts();
        let downloaded = VecDeque::new();
        Self { reader, archive, content, waiting, downloaded, failure: None, is_damaged: false }
    }

    /// Downloads the next few parts.
    fn download(&mut self) -> io::Result<()> {
        let batch = Vec::from_iter(self.waiting.by_ref().take(PARTS_MAX));
        let get = |number: &u64| self.archive.get_part(self.content, *number);
        let parts = self.reader.executor.block_on(join_all(batch.iter().map(get)));

        for (number, part) in batch.iter().zip(parts) {
            // The decoder may keep only the text of an error, so the fields record its cause.
            let part = match part {
                Ok(Some(part)) => part,
                Ok(None) => {
                    self.is_damaged = true;
                    let text = format!("part {number} is unreadable, damaged or forged");
                    return Err(io::Error::other(text));
                }
                Err(error) => {
                    self.failure = Some(error.clone());
                    return Err(io::Error::other(error));
                }
            };

            self.reader.on_download(part.len() as u64);
            self.downloaded.push_back(part);
        }
        Ok(())
    }
}

impl<T: Target, E: Executor> Read for Parts<'_, '_, T, E> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.downloaded.pop_front_if(|part| part.is_empty());
        if self.downloaded.is_empty() {
            self.download()?;
        }
        self.downloaded.front_mut().map_or(Ok(0), |part| part.reader().read(buffer))
    }
}
