//! etcd's snapshot files. Each part of an input is a page without its trailing zeros.

use quorate_backup::HashCheck;
use quorate_server::fuzzing;

use super::{backup, join, split, without_trailing_zeros};
use crate::repair;

const PAGE_BYTES: usize = 4096;
const PAGES_MAX: usize = 64;

pub(super) fn run(input: &[u8]) -> bool {
    let pages = split(input);
    let mut file = vec![0; pages.len().min(PAGES_MAX) * PAGE_BYTES];
    for (page, part) in file.chunks_mut(PAGE_BYTES).zip(pages) {
        let length = part.len().min(PAGE_BYTES);
        page[..length].copy_from_slice(&part[..length]);
    }
    for page in file.chunks_mut(PAGE_BYTES).take(2) {
        repair::meta_page(page);
    }
    backup::read(&file, HashCheck::Skip).map(backup::check).is_ok()
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let seeds = backup::contents().map(|content| {
        let file = fuzzing::export(&content, backup::info()).expect("a backup can be written");
        let (pages, _) = file.as_chunks::<PAGE_BYTES>();
        join(pages.iter().map(|page| without_trailing_zeros(page)))
    });
    seeds.into()
}
