//! The content of new value files: flushes, rewrites and repairs.
//!
//! All of this runs beside the commands, on the view of a checkpoint or a backup.

use std::io;
use std::iter::{Peekable, from_fn, once, once_with};
use std::ops::Range;
use std::sync::Arc;

use quorate_codec::{NewValueFile, NewValueFiles, ValueFile};

use crate::mvcc::version::Version;
use crate::shared::load::Loader;
use crate::values::files::{File, Loss, LostValue, ValueFiles};
use crate::values::format::{Record, is_read_error, new_file};
use crate::values::{ValueLimits, plan};
use crate::view::records::LargeVersions;
use crate::{Error, View};

/// The effect of an unreadable value on a new file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnLoss {
    Fail,
    Omit,
}

/// Returns the new files for a checkpoint, if the previous checkpoint already has the store's
/// current files.
///
/// The flush comes first, because only it frees memory. `spares` are copies from peers, with which
/// damaged files can be repaired.
pub(crate) fn for_checkpoint(view: &Arc<View>, spares: Vec<ValueFile>) -> NewValueFiles {
    let shared = view.context().shared;
    let limits = shared.value_limits();
    let files = view.context().files();
    let usages = files.usages(shared.read().evicted);

    let mut work: Vec<NewValueFiles> =
        vec![flush(view, files.through(), view.revision(), limits, OnLoss::Fail)];

    let damaged = usages.iter().enumerate().filter(|(_, usage)| usage.is_damaged);
    for (number, usage) in damaged {
        let repair = Repair {
            view: Arc::clone(view),
            after: files.start_of(number),
            file: Arc::clone(files.get(number)),
            live_bytes: usage.live_bytes,
            block_bytes: limits.block_bytes,
        };

        // Defer the repair until the checkpoint's writer asks for its result. It reads files, which
        // would stall the commands if it ran on this thread.
        let spares = spares.clone();
        let replacement = once_with(move || repair.run(spares)).flatten();
        work.push(Box::new(replacement));
    }

    for run in plan::rewrites(&usages, &limits) {
        let live = run.clone().filter(|number| 0 < usages[*number].live_bytes).collect();
        let file = rewrite(view, &files, run, live, limits.block_bytes);
        work.push(Box::new(once(file)));
    }

    Box::new(work.into_iter().flatten())
}

/// Returns new files with all readable large values after the revision `after`, up to `last`.
///
/// Their bytes depend only on the applied commands and on the limits, and not on the current files.
pub(crate) fn flush(
    view: &Arc<View>,
    mut after: i64,
    last: i64,
    limits: ValueLimits,
    on_loss: OnLoss,
) -> NewValueFiles {
    let view = Arc::clone(view);
    let mut versions = large_versions(&view, after, last).peekable();

    Box::new(from_fn(move || {
        let batch = next_batch(&mut versions, limits.file_bytes)?;
        let through = batch.last()?.revision();

        // Each value is loaded only when it is encoded, so a file need not fit into the memory.
        let view = Arc::clone(&view);
        let mut loader = Loader::for_scan();
        let load = move |version: Version| match loader.load_in(&view.context(), &version) {
            Err(Error::Unreadable) if on_loss == OnLoss::Omit => None,
            loaded => Some(loaded.map_err(io::Error::from)),
        };

        let file = new_file(after, through, batch.into_iter().filter_map(load), limits.block_bytes);
        after = through;
        Some(file)
    }))
}

/// Removes the versions for one file of about `file_bytes`. Returns `None` if none remain.
fn next_batch(
    versions: &mut Peekable<impl Iterator<Item = Version>>,
    file_bytes: u64,
) -> Option<Vec<Version>> {
    let first = versions.next()?;
    let mut bytes = first.value_len() as u64;
    let mut through = first.revision();
    let mut batch = vec![first];

    // Fill the batch, and then complete its last revision. A read finds its file by the revision,
    // so one revision must not span two files.
    while let Some(version) =
        versions.next_if(|next| bytes < file_bytes || next.revision() == through)
    {
        bytes += version.value_len() as u64;
        through = version.revision();
        batch.push(version);
    }

    Some(batch)
}

/// Returns the readable versions with large values in a range of revisions, in revision order.
pub(crate) fn large_versions(
    view: &Arc<View>,
    after: i64,
    through: i64,
) -> impl Iterator<Item = Version> + use<> {
    let view = Arc::clone(view);
    let mut versions = LargeVersions::new(&view.context(), after, through);
    from_fn(move || versions.next(&view.context()))
}

/// A block that a rewrite reads.
struct SourceBlock {
    file: Arc<File>,
    /// The last revision that earlier files cover. The block's values up to it are skipped.
    after: i64,
    number: usize,
}

/// Returns one file that replaces the neighbouring files with the numbers in `run`. Only the files
/// with the numbers in `live` are read, because the others have no live values.
///
/// The rewrite scans those files and not the tree, so its cost does not grow with the store.
pub(crate) fn rewrite(
    view: &Arc<View>,
    files: &ValueFiles,
    run: Range<usize>,
    live: Vec<usize>,
    block_bytes: usize,
) -> NewValueFile {
    let mut blocks = Vec::new();
    for file_number in live {
        let file = files.get(file_number);
        let after = files.start_of(file_number);
        for number in 0..file.table.len() {
            blocks.push(SourceBlock { file: Arc::clone(file), after, number });
        }
    }

    // The blocks are read as the new file is written, so only one is in memory at a time.
    let view = Arc::clone(view);
    let versions = blocks.into_iter().flat_map(move |SourceBlock { file, after, number }| {
        match live_in_block(&view, &file, after, number) {
            Ok(versions) => versions.into_iter().map(Ok).collect(),
            Err(error) => {
                // Mark the file as damaged, so that the next checkpoint repairs it. Otherwise each
                // checkpoint would fail at this rewrite again.
                file.body.mark_damaged(&error.to_string());
                vec![Err(error)]
            }
        }
    });

    new_file(files.start_of(run.start), files.get(run.end - 1).through, versions, block_bytes)
}

/// Returns the versions of a block that follow the revision `after`, and are still in the tree.
fn live_in_block(view: &View, file: &File, after: i64, number: usize) -> io::Result<Vec<Version>> {
    let block = file.table.read_block(&*file.body, number)?;
    let mut live = Vec::new();

    for Record { position, key, value } in block.records() {
        // Skip the revisions that an earlier file also covers, because reads use that file.
        if position.revision <= after {
            continue;
        }
        let Some(version) = view.context().find(key, position) else { continue };

        let wrong =
            || io::Error::other(format!("the value of revision {} is wrong", version.revision()));
        live.push(version.with_value(value).ok_or_else(wrong)?);
    }

    Ok(live)
}

/// An attempt to replace a damaged file.
///
/// The file's blocks may be unreadable, so the list of its values comes from the tree. Each value
/// is taken from the memory, from an intact block, or from a peer's file. Damage that affects only
/// compacted values needs no peer.
struct Repair {
    view: Arc<View>,
    after: i64,
    file: Arc<File>,
    live_bytes: u64,
    block_bytes: usize,
}

impl Repair {
    /// Returns the replacement if all values are available. Otherwise records the lost ones.
    fn run(self, spares: Vec<ValueFile>) -> Option<NewValueFile> {
        let Self { view, after, file, live_bytes, block_bytes } = self;
        let through = file.through;
        let mut sources = Sources::overlapping(spares, after, through);

        // Skip the repair if the last one failed and nothing has changed since. It would read the
        // whole file only to fail again.
        let is_final = |loss: &Loss| loss.live_bytes == live_bytes && !loss.is_uncertain;
        if file.loss().as_ref().is_some_and(is_final) && sources.files.is_empty() {
            return None;
        }
        sources.add_damaged(&file);

        // Check that every value is readable before the new file is begun. If any is not, record
        // the loss instead.
        let versions: Vec<_> = large_versions(&view, after, through).collect();
        let lost = versions.iter().filter(|version| sources.load(version).is_none());
        let values: Vec<_> = lost.map(LostValue::of).collect();
        if !values.is_empty() {
            *file.loss() = Some(Loss { live_bytes, values, is_uncertain: sources.has_read_error });
            return None;
        }

        // Read the values a second time as the new file is written. Keeping them from the check
        // would hold a whole file in memory.
        let load = move |version: Version| {
            sources.load(&version).ok_or_else(|| io::Error::other("a value has become unreadable"))
        };
        Some(new_file(after, through, versions.into_iter().map(load), block_bytes))
    }
}

/// The files from which a repair may take a value, each with a loader of its own.
pub(crate) struct Sources {
    files: Vec<(Arc<File>, Loader)>,
    /// True if the disk has failed a read of any of them.
    has_read_error: bool,
}

impl Sources {
    /// Opens the spares that have any of the revisions after `after`, up to `through`.
    pub(crate) fn overlapping(mut spares: Vec<ValueFile>, after: i64, through: i64) -> Self {
        spares.retain(|spare| {
            spare.after < through.cast_unsigned() && after.cast_unsigned() < spare.through
        });

        let open = |spare| (Arc::new(File::open(spare)), Loader::for_scan());
        Self { files: spares.into_iter().map(open).collect(), has_read_error: false }
    }

    /// Adds the file that is being repaired, as the first choice.
    fn add_damaged(&mut self, damaged: &Arc<File>) {
        self.files.insert(0, (Arc::clone(damaged), Loader::for_scan()));

        // If a read failed while the file was opened, open it again. Its first table lacks the
        // affected blocks, which may be readable now.
        if damaged.table.has_read_error {
            let reopened = File::open(damaged.handle());
            self.has_read_error |= reopened.table.has_read_error;
            self.files.push((Arc::new(reopened), Loader::for_scan()));
        }
    }

    /// Returns the version with its value, if the memory or any file has it.
    pub(crate) fn load(&mut self, version: &Version) -> Option<Version> {
        if !version.is_stub() {
            return Some(version.clone());
        }

        let covering = self.files.iter_mut().filter(|(file, _)| file.covers(version.revision()));
        for (file, loader) in covering {
            match loader.read(file, version) {
                Ok(Some(loaded)) => return Some(loaded),
                Ok(None) => {}
                Err(error) => self.has_read_error |= is_read_error(&error),
            }
        }
        None
    }
}
