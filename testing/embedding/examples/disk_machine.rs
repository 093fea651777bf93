//! A replicated table that keeps its values on disk, as a large state requires.
//!
//! `disk_machine ID ADDRESS…` runs member ID of the cluster at these addresses. It keeps its log in
//! `table-ID/log` and the table in `table-ID/state`. It reads the commands `set KEY VALUE`, `get
//! KEY` and `applied` from standard input.
//!
//! The state is an append-only file of records, plus an in-memory index of the values. A real
//! program would use a database, but the same rules apply:
//!
//! - **The applied index is part of the state** and is written atomically with each change. Here
//!   each record carries the index of its command and a checksum, so a crash never leaves a command
//!   half applied.
//! - **`apply` does not sync.** Records lost in a crash are still in the log, which was synced
//!   first. A restart replays the log from its beginning or from the last snapshot.
//!   [`Table::apply`] skips commands at or below the applied index, because the file already
//!   contains them.
//! - **No caller waits for a skipped command**, because that command was proposed before the
//!   restart. A waiting caller means that the state or the log was deleted or replaced, so the
//!   member must stop.
//! - **A snapshot includes the applied index**, so a member that restores it skips the commands it
//!   covers. The snapshot reads a fixed prefix of the file through its own handle. The file only
//!   grows, so `apply` can run concurrently.
//! - **`restore` replaces the state atomically.** It writes a new file, syncs it, and renames it. A
//!   crash leaves either the old state or the new one.
//! - **There is no `digest`.** During replay, the state already includes later commands. Its digest
//!   would therefore differ from those of other members at the same index.
//!
//! The example does not reclaim the space of old values. To do so, rewrite the file periodically,
//! as `restore` does.

#![expect(clippy::print_stdout, reason = "it is an interactive program")]

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use quorate_node::{Command, NodeBuilder, RawStateMachine, ReplyMode, WriteSnapshot};

/// The size of a record header: command index, key length, value length, and a checksum of the
/// record.
const HEAD_BYTES: usize = 8 + 4 + 4 + 4;

struct Table {
    path: PathBuf,
    file: File,
    /// The length of the file, which is the offset of the next record.
    end: u64,
    /// The index of the last command in the file.
    applied_index: u64,
    /// The offset and length of each key's value.
    locations: BTreeMap<Vec<u8>, (u64, u32)>,
}

struct Record {
    index: u64,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl Record {
    fn encode(&self) -> io::Result<Vec<u8>> {
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).map_err(io::Error::other);
        let mut bytes = Vec::with_capacity(HEAD_BYTES + self.key.len() + self.value.len());
        bytes.extend(self.index.to_le_bytes());
        bytes.extend(length(&self.key)?.to_le_bytes());
        bytes.extend(length(&self.value)?.to_le_bytes());
        let checksum = self.checksum();
        bytes.extend(checksum.to_le_bytes());
        bytes.extend(&self.key);
        bytes.extend(&self.value);
        Ok(bytes)
    }

    /// Returns the FNV-1a hash, which is enough to detect a torn record.
    fn checksum(&self) -> u32 {
        let lengths = [self.key.len() as u64, self.value.len() as u64].map(u64::to_le_bytes);
        let index = self.index.to_le_bytes();
        let bytes = index.iter().chain(lengths.as_flattened()).chain(&self.key).chain(&self.value);
        bytes.fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
    }

    /// Reads the next record. Returns `None` at the end of the file or at a torn record.
    fn read(from: &mut dyn Read) -> io::Result<Option<Self>> {
        let mut head = [0; HEAD_BYTES];
        if !fill(from, &mut head)? {
            return Ok(None);
        }
        let (index, rest) = head.split_first_chunk().expect("the head begins with the index");
        let word = |at: usize| {
            u32::from_le_bytes(*rest[at..].first_chunk().expect("the head has three words"))
        };
        let mut bytes = Vec::new();
        let length = u64::from(word(0)) + u64::from(word(4));
        Read::take(&mut *from, length).read_to_end(&mut bytes)?;
        if bytes.len() as u64 != length {
            return Ok(None);
        }
        let key_length = usize::try_from(word(0)).map_err(io::Error::other)?;
        let value = bytes.split_off(key_length);
        let record = Self { index: u64::from_le_bytes(*index), key: bytes, value };
        Ok((record.checksum() == word(8)).then_some(record))
    }
}

/// Fills the buffer. Returns false if the input ends first.
fn fill(from: &mut dyn Read, into: &mut [u8]) -> io::Result<bool> {
    match from.read_exact(into) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(error),
    }
}

impl Table {
    /// Opens or creates the table. A torn record at the end is truncated; replaying the log
    /// restores it.
    fn open(path: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(path.parent().unwrap_or(Path::new("")))?;
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path)?;
        let mut table = Self { path, file, end: 0, applied_index: 0, locations: BTreeMap::new() };
        let mut from = BufReader::new(table.file.try_clone()?);
        while let Some(record) = Record::read(&mut from)? {
            table.index_record(&record);
        }
        table.file.set_len(table.end)?;
        Ok(table)
    }

    /// Adds the last record of the file to the in-memory index.
    fn index_record(&mut self, record: &Record) {
        let value_at = self.end + HEAD_BYTES as u64 + record.key.len() as u64;
        let value_bytes = u32::try_from(record.value.len()).expect("record lengths fit into u32");
        self.locations.insert(record.key.clone(), (value_at, value_bytes));
        self.end = value_at + u64::from(value_bytes);
        self.applied_index = record.index;
    }

    fn append(&mut self, record: &Record) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(self.end))?;
        self.file.write_all(&record.encode()?)?;
        self.index_record(record);
        Ok(())
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let Some((at, length)) = self.locations.get(key) else { return Ok(None) };
        let mut value = Vec::new();
        let mut file = &self.file;
        file.seek(SeekFrom::Start(*at))?;
        file.take(u64::from(*length)).read_to_end(&mut value)?;
        Ok(Some(value))
    }
}

impl RawStateMachine for Table {
    /// The index at which the command was applied.
    type Reply = u64;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<u64>) {
        for command in commands {
            let index = command.index.value();
            if index <= self.applied_index {
                let waits = command.reply_mode == ReplyMode::Reply;
                assert!(!waits, "the table is ahead of the log: one of them was replaced");
                continue;
            }
            // A command is a key and a value, separated by a space. A malformed command is written
            // as an empty record, to persist its index.
            let at = command.body.iter().position(|byte| *byte == b' ');
            let (key, value) =
                at.map_or((&[][..], &[][..]), |at| (&command.body[..at], &command.body[at + 1..]));
            let record = Record { index, key: key.to_vec(), value: value.to_vec() };
            // If the write fails, the member must stop, or its state would diverge.
            self.append(&record).expect("the table can be written");
            if command.reply_mode == ReplyMode::Reply {
                replies.push(index);
            }
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        let path = self.path.clone();
        let end = self.end;
        // Open the file now, because a restore may replace it before the closure runs.
        let file = File::open(path);
        Box::new(move |out| {
            let copied = io::copy(&mut file?.take(end), out)?;
            if copied == end { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
        })
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let path = self.path.with_extension("new");
        let mut file = BufWriter::new(File::create(&path)?);
        let length = io::copy(from, &mut file)?;
        file.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
        let new = Self::open(path)?;
        if new.end != length {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a record is damaged"));
        }
        fs::rename(&new.path, &self.path)?;
        *self = Self { path: self.path.clone(), ..new };
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let id = arguments.next().ok_or("usage: disk_machine ID ADDRESS…")?.parse()?;
    let dir = PathBuf::from(format!("table-{id}"));
    let table = Table::open(dir.join("state"))?;
    let replayed_from = table.applied_index;
    let node = NodeBuilder::new(id, dir.join("log"))
        .cluster("table")
        .members((1..).zip(arguments))
        .start_raw(table)
        .await?;
    for line in io::stdin().lines() {
        let line = line?;
        let (word, rest) = line.split_once(' ').unwrap_or((&line, ""));
        match word {
            "set" => println!("set at {}", node.propose(rest.to_owned()).await?),
            "get" => {
                let key = rest.as_bytes().to_vec();
                match node.read(move |table| table.get(&key)).await?? {
                    Some(value) => println!("{}", String::from_utf8_lossy(&value)),
                    None => println!("(nothing)"),
                }
            }
            "applied" => println!("{replayed_from} at the start"),
            _ => println!("set KEY VALUE, get KEY, or applied"),
        }
    }
    node.stop().await;
    Ok(())
}
