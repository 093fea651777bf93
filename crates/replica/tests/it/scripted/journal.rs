//! A state machine with incremental checkpoints, value files and deferred work.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};

use bytes::Bytes;
use quorate_replica::{
    Checkpoint, Command, DeltaReader, Failure, History, LocalCopies, NewValueFile, NewValueFiles,
    OnDiskStatus, RawStateMachine, ReplyMode, ResourceStatus, ValueFile, ValueStore, WriteSnapshot,
};

/// A list of commands. Its revision, its digest and its reply are the number of applied commands.
///
/// Some commands have an additional effect:
/// - `clear` makes all earlier commands obsolete.
/// - `forget` prevents the next checkpoint from continuing the stored deltas.
/// - `pad` adds 40,000 bytes to the head of each checkpoint.
/// - `defer` leaves work for three calls of `maintain`.
/// - `retain` makes a checkpoint retain too much memory.
/// - `long` must be applied in a job, because `is_short` rejects it.
/// - `value` as a prefix also stores the command in a value file of its own.
/// - `rewrite` as the last command makes a checkpoint replace all value files.
/// - `read` needs all values, and must be applied in a job too.
/// - `+` as a prefix passes the rest to a second journal, which is stored in chain 1.
/// - `-` removes the second journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Journal {
    pub(super) revision: u64,
    /// The commands that are not obsolete, by revision.
    commands: BTreeMap<u64, Vec<u8>>,
    second: Option<Box<Self>>,
    has_forgotten: bool,
    deferred: u32,
    /// The number of restores that fail before one succeeds.
    pub(super) failures: u32,
    /// True if the journal frees its commands before a restore.
    pub(super) discards: bool,
    pub(super) is_full: bool,
    /// The status that the journal reports, if it stands for a state on disk.
    pub(super) on_disk: Option<OnDiskStatus>,
    values: Values,
    failure: Option<Failure>,
}

/// The value files that a journal has received.
#[derive(Clone, Debug, Default)]
struct Values {
    files: Vec<ValueFile>,
    /// The files of earlier checkpoints, after a search for copies.
    copies: Vec<ValueFile>,
}

impl Values {
    fn is_lost(&self, file: &ValueFile) -> bool {
        let has_copy = self.copies.iter().any(|copy| copy.through == file.through);
        file.body.is_damaged() && !has_copy
    }

    /// Returns whether the value of `revision` needs a new file. A lost value gets none.
    fn needs_file(&self, revision: u64, rewrites: bool) -> bool {
        let file = self.files.iter().find(|file| file.through == revision);
        file.is_none_or(|file| (rewrites || file.body.is_damaged()) && !self.is_lost(file))
    }
}

/// Ignores the value files when journals are compared, because each member has its own files.
impl PartialEq for Values {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Values {}

impl Journal {
    /// Returns a journal whose first restore fails.
    pub(super) fn failing_once() -> Self {
        Self { failures: 1, ..Self::default() }
    }

    /// Marks all value files as damaged, as a reader does after a wrong checksum.
    pub(super) fn damage_values(&self) {
        for file in &self.values.files {
            file.body.mark_damaged("the test has damaged it");
        }
    }

    /// Returns the value files that a checkpoint must write, or `None` if there is no value.
    fn new_values(&self) -> Option<NewValueFiles> {
        let rewrites = self.commands.values().next_back().is_some_and(|body| body == b"rewrite");
        let values = self.commands.iter().filter(|(_, body)| body.starts_with(b"value"));

        let mut files = Vec::new();
        let mut after = 0;
        for (&through, body) in values {
            if self.values.needs_file(through, rewrites) {
                let body = Box::new(Cursor::new(body.clone()));
                files.push(NewValueFile { after, through, body });
            }
            after = through;
        }

        (0 < after).then(|| Box::new(files.into_iter()) as NewValueFiles)
    }

    /// Encodes the commands after `revision`, each with its revision and its length as a prefix.
    fn encode(&self, revision: u64) -> Vec<u8> {
        let mut out = Vec::new();
        for (revision, body) in self.commands.range(revision + 1..) {
            out.extend([*revision, body.len() as u64].map(u64::to_le_bytes).as_flattened());
            out.extend(body);
        }
        out
    }

    fn decode(&mut self, mut bytes: &[u8]) {
        while let Some((header, rest)) = bytes.split_first_chunk::<16>() {
            let [revision, length] = [0, 1].map(|at| u64::from_le_bytes(header.as_chunks().0[at]));
            let (body, rest) = rest.split_at(length.try_into().expect("commands are small"));
            self.insert(revision, body);
            bytes = rest;
        }
    }

    fn insert(&mut self, revision: u64, body: &[u8]) {
        if body == b"clear" || body == b"compact" {
            self.commands.clear();
        }
        self.commands.insert(revision, body.to_vec());
        self.revision = revision;
    }

    fn history(&mut self) -> History {
        let can_continue = !std::mem::take(&mut self.has_forgotten);
        let frozen = self.clone();
        let bytes = self.encode(0).len() as u64;
        let compaction = self.commands.first_key_value().filter(|(_, body)| *body == b"compact");
        let base = compaction.map(|(&revision, body)| {
            let only = Self { commands: [(revision, body.clone())].into(), ..Self::default() };
            quorate_replica::Base {
                revision,
                bytes: 0,
                content: Box::new(Cursor::new(only.encode(0))),
            }
        });
        let encode = Box::new(move |earlier, stored| {
            let new: DeltaReader = Box::new(Cursor::new(frozen.encode(stored)));
            Ok(Box::new(concatenate(earlier).chain(new)) as DeltaReader)
        });
        let revision = self.revision;
        History { revision, bytes, can_continue, merges_from_memory: false, encode, base }
    }
}

impl RawStateMachine for Journal {
    type Reply = u64;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<u64>) {
        for Command { index, body, reply_mode, .. } in commands {
            if let Err(error) = self.load_values(body) {
                self.failure.get_or_insert(Failure { index: *index, cause: error.to_string() });
            }
            if self.failure.is_some() {
                return;
            }

            if let Some(rest) = body.strip_prefix(b"+") {
                let second = self.second.get_or_insert_default();
                second.insert(second.revision + 1, rest);
            } else {
                self.insert(self.revision + 1, body);
            }

            if body == "-" {
                self.second = None;
            }
            self.has_forgotten |= body == "forget";
            self.deferred += if body == "defer" { 3 } else { 0 };
            replies.extend((*reply_mode == ReplyMode::Reply).then_some(self.revision));
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        let bytes = self.encode(0);
        Box::new(move |out| out.write_all(&bytes))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        if 0 < self.failures {
            self.failures -= 1;
            return Err(io::Error::other("the test rejects this restore"));
        }
        *self = Self::default();
        self.decode(&bytes);
        Ok(())
    }

    fn discard(&mut self) -> bool {
        if let Some(status) = &mut self.on_disk {
            status.is_usable = false;
        }

        let discards = self.discards || self.on_disk.is_some() || self.failure.is_some();
        if discards {
            self.revision = 0;
            self.commands = BTreeMap::new();
            self.values = Values::default();
        }
        discards
    }

    fn on_disk(&self) -> Option<OnDiskStatus> {
        self.on_disk
    }

    fn digest(&self) -> u64 {
        self.revision
    }

    fn is_short(&self, command: &Bytes) -> bool {
        command != "long" && command != "read"
    }

    fn maintain(&mut self) -> bool {
        self.deferred = self.deferred.saturating_sub(1);
        0 < self.deferred
    }

    fn checkpoint(&mut self, _: &[u64]) -> Checkpoint {
        let padding = 40_000 * self.commands.values().filter(|body| *body == b"pad").count();
        let head: WriteSnapshot = Box::new(move |out| out.write_all(&vec![0; padding]));
        let from_memory = |history| History { merges_from_memory: true, ..history };
        let second = self.second.as_deref_mut().map(Self::history).map(from_memory);
        Checkpoint { head, chains: vec![Some(self.history()), second], values: self.new_values() }
    }

    fn resource_status(&self) -> ResourceStatus {
        let retains_too_much = self.commands.values().any(|body| body == b"retain");
        ResourceStatus { is_full: self.is_full, retains_too_much, wants_checkpoint: false }
    }

    fn values(&mut self) -> Option<&mut dyn ValueStore> {
        Some(self)
    }

    fn failure(&self) -> Option<Failure> {
        self.failure.clone()
    }

    fn restore_checkpoint(
        &mut self,
        chains: Vec<Vec<DeltaReader>>,
        values: Vec<ValueFile>,
        head: &mut dyn Read,
    ) -> io::Result<()> {
        let mut chains = chains.into_iter().map(concatenate);
        let Some(mut first) = chains.next() else { return self.restore(head) };

        let mut second = None;
        if let Some(mut deltas) = chains.next() {
            let mut journal = Self::default();
            journal.restore(&mut deltas)?;
            second = Some(Box::new(journal));
        }

        self.restore(&mut first)?;
        self.second = second;
        self.values.files = values;
        Ok(())
    }
}

impl ValueStore for Journal {
    fn adopt(&mut self, files: Vec<ValueFile>, _spares: Vec<ValueFile>) {
        self.values.files = files;
    }

    fn search_copies(&mut self, copies: LocalCopies<'_>) {
        self.values.copies = copies.files;
    }

    fn load_values(&mut self, command: &Bytes) -> io::Result<()> {
        if command == "read" && self.values.files.iter().any(|file| self.values.is_lost(file)) {
            return Err(io::Error::other("a value is lost"));
        }
        Ok(())
    }

    fn set_sole_member(&mut self, _is_sole_member: bool) {}
}

fn concatenate(deltas: Vec<DeltaReader>) -> DeltaReader {
    deltas.into_iter().fold(Box::new(io::empty()), |all, next| Box::new(all.chain(next)))
}
