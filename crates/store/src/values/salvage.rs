//! The use of value files whose checkpoint is damaged.

use std::io;
use std::sync::Arc;

use quorate_codec::{ValueFile, ValueFileBody};

use super::format::new_file;
use super::format::{Record, Table};
use super::spool::Spool;
use crate::mvcc::version::{Fields, Version};

/// Returns a value file whose range is that of its intact blocks, or `None` if it has none.
pub fn identify_value_file(body: Arc<dyn ValueFileBody>) -> Option<ValueFile> {
    let first = stubs(&*body).next()?.revision().cast_unsigned();
    let through = stubs(&*body).next_back()?.revision().cast_unsigned();
    Some(ValueFile { after: first.saturating_sub(1), through, body })
}

/// Returns a stub for each value in the intact blocks, as if its put had created its key.
pub(crate) fn stubs(body: &dyn ValueFileBody) -> impl DoubleEndedIterator<Item = Version> {
    let table = Table::read(body).unwrap_or_default();
    let blocks = (0..table.len()).filter_map(move |number| table.read_block(body, number).ok());
    blocks.flat_map(|block| Vec::from_iter(block.records().map(stub)))
}

fn stub(Record { position, key, value }: Record<'_>) -> Version {
    let fields = Fields { create_revision: position.revision, version: 1, lease: 0, value };
    Version::set(position.revision, position.sub, key, fields).to_stub()
}

/// Selects files that cover all revisions up to `last`. An empty file replaces each missing one.
pub(crate) fn chain(
    files: &[ValueFile],
    last: u64,
    spool: &dyn Spool,
) -> io::Result<Vec<ValueFile>> {
    let mut chain = Vec::new();
    let mut covered = 0;

    while covered < last {
        let file = match files.iter().find(|file| (file.after..file.through).contains(&covered)) {
            Some(file) => file.clone(),
            None => {
                let starts = files.iter().map(|file| file.after);
                let end = starts.filter(|start| covered < *start).min().unwrap_or(last);
                let no_values = std::iter::empty();
                spool.write(new_file(covered.cast_signed(), end.cast_signed(), no_values, 0))?
            }
        };

        covered = file.through;
        chain.push(file);
    }
    Ok(chain)
}
