//! The choice of the value files that a checkpoint rewrites.
//!
//! A file has no tombstones, so it can be rewritten without its neighbours. There are three
//! reasons to do so:
//!
//! - It has no live value. Its replacement is empty, and needs no read.
//! - More than a third of all bytes are dead, and it is the emptiest file. Such a file is at least
//!   a third dead, so a rewrite copies at most two bytes for each byte that it frees.
//! - It is one of many small neighbours, which are joined.

use std::ops::Range;

use super::ValueLimits;

/// The share of dead bytes that the files may keep, as a divisor of their total size.
const DEAD_DIVISOR: u64 = 3;

/// The size below which a file is small, as a divisor of the size of a full file.
const SMALL_DIVISOR: u64 = 8;

/// The number of small neighbours that are joined.
const SMALL_FILES_MAX: usize = 16;

/// The bytes that one checkpoint may copy, in multiples of the largest flush. Copying two bytes
/// frees at least one, so the rewrites keep up with the flushes.
const COPY_FACTOR: u64 = 2;

/// The usage of one file. Its sizes are total lengths of values, before the compression.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileUsage {
    pub(super) value_bytes: u64,
    pub(crate) live_bytes: u64,
    /// True once its values are evicted. Until then, `live_bytes` is too low.
    pub(crate) is_settled: bool,
    pub(crate) is_damaged: bool,
}

impl FileUsage {
    pub(super) fn dead_bytes(self) -> u64 {
        self.value_bytes.saturating_sub(self.live_bytes)
    }

    /// Returns whether the file can be rewritten from its own blocks.
    fn is_usable(self) -> bool {
        self.is_settled && !self.is_damaged
    }

    fn is_small(self, limits: &ValueLimits) -> bool {
        self.is_usable() && self.live_bytes < limits.file_bytes / SMALL_DIVISOR
    }
}

/// Returns the runs of neighbours that each become one new file, in ascending order.
pub(crate) fn rewrites(files: &[FileUsage], limits: &ValueLimits) -> Vec<Range<usize>> {
    let mut is_chosen = vec![false; files.len()];
    choose_emptiest(files, limits, &mut is_chosen);
    choose_small(files, limits, &mut is_chosen);

    // Chosen neighbours share a new file, as long as it does not exceed the size of a full one.
    let mut runs: Vec<Range<usize>> = Vec::new();
    let mut run_bytes = 0;
    for number in (0..files.len()).filter(|number| is_chosen[*number]) {
        let live_bytes = files[number].live_bytes;
        let fits = run_bytes + live_bytes <= limits.file_bytes;

        match runs.last_mut().filter(|run| run.end == number && fits) {
            Some(run) => {
                run.end += 1;
                run_bytes += live_bytes;
            }
            None => {
                runs.push(number..number + 1);
                run_bytes = live_bytes;
            }
        }
    }
    runs
}

/// Chooses the files without live values, and then the emptiest ones while too much is dead.
fn choose_emptiest(files: &[FileUsage], limits: &ValueLimits, is_chosen: &mut [bool]) {
    let candidates = emptiest_first(files);

    let mut total_bytes: u64 = files.iter().map(|file| file.value_bytes).sum();
    let mut dead_bytes: u64 = candidates.iter().map(|number| files[*number].dead_bytes()).sum();
    let mut copied_bytes = 0;

    for number in candidates {
        let file = files[number];

        // Always tolerate as many dead bytes as a small file has. Otherwise an idle member would
        // take checkpoints to free almost nothing.
        let dead_bytes_max = (total_bytes / DEAD_DIVISOR).max(limits.file_bytes / SMALL_DIVISOR);
        let is_worthwhile = dead_bytes_max < dead_bytes;

        // Stop once this checkpoint has copied enough, or it would delay the next flush. A file
        // without live values is always chosen, because it needs no copying.
        let has_time = copied_bytes < COPY_FACTOR.saturating_mul(limits.unflushed_bytes_max);
        let is_due = file.live_bytes == 0 || (is_worthwhile && has_time);
        if !is_due {
            return;
        }

        is_chosen[number] = true;
        total_bytes -= file.dead_bytes();
        dead_bytes -= file.dead_bytes();
        copied_bytes += file.live_bytes;
    }
}

/// Returns the numbers of the usable files with garbage, by ascending share of live bytes.
fn emptiest_first(files: &[FileUsage]) -> Vec<usize> {
    let has_garbage = |number: &usize| {
        let file = files[*number];
        file.is_usable() && 0 < file.dead_bytes()
    };
    let mut numbers: Vec<_> = (0..files.len()).filter(has_garbage).collect();

    // Sort by `live_bytes / value_bytes`. Multiplying each file's live bytes by the other's total
    // gives the same order without a division.
    let scaled_share = |one: usize, other: usize| {
        u128::from(files[one].live_bytes) * u128::from(files[other].value_bytes)
    };
    numbers.sort_by(|&one, &other| scaled_share(one, other).cmp(&scaled_share(other, one)));
    numbers
}

/// Chooses small files to be joined, from each series of at least [`SMALL_FILES_MAX`] small
/// neighbours.
///
/// A file is skipped if it is larger than all later ones together. Each join thus usually doubles
/// the size of a value's file, so a value is copied a logarithmic number of times.
fn choose_small(files: &[FileUsage], limits: &ValueLimits, is_chosen: &mut [bool]) {
    let mut start = 0;

    for series in files.chunk_by(|one, next| one.is_small(limits) && next.is_small(limits)) {
        let end = start + series.len();

        if SMALL_FILES_MAX <= series.len() {
            let later_bytes = |at: usize| series[at + 1..].iter().map(|file| file.live_bytes).sum();
            let is_large = |at: &usize| series[*at].live_bytes > later_bytes(*at);

            // At least two files are joined, so that the series gets shorter.
            let kept = (0..series.len() - 2).take_while(is_large).count();
            is_chosen[start + kept..end].fill(true);
        }
        start = end;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE_BYTES: u64 = 800;

    const LIMITS: ValueLimits = ValueLimits {
        file_bytes: FILE_BYTES,
        unflushed_bytes_max: FILE_BYTES,
        ..ValueLimits::STANDARD
    };

    fn file(value_bytes: u64, live_bytes: u64) -> FileUsage {
        FileUsage { value_bytes, live_bytes, is_settled: true, is_damaged: false }
    }

    /// Returns a full file, of which `live_bytes` are still in use.
    fn full(live_bytes: u64) -> FileUsage {
        file(FILE_BYTES, live_bytes)
    }

    /// Returns the first and the last file of each run that a checkpoint rewrites.
    fn runs_of(files: &[FileUsage]) -> Vec<(usize, usize)> {
        rewrites(files, &LIMITS).into_iter().map(|run| (run.start, run.end - 1)).collect()
    }

    #[test]
    fn files_without_live_values_are_replaced_together() {
        let mut files = vec![full(FILE_BYTES); 10];
        files[3..=4].fill(full(0));

        assert_eq!(runs_of(&files), [(3, 4)]);
    }

    #[test]
    fn an_empty_file_is_not_rewritten_again() {
        let files = [full(FILE_BYTES), file(0, 0), full(FILE_BYTES)];

        assert_eq!(runs_of(&files), []);
    }

    #[test]
    fn the_emptiest_files_are_rewritten_until_at_most_a_third_is_dead() {
        // Exactly 800 of 2,400 bytes are dead.
        assert_eq!(runs_of(&[full(600), full(500), full(500)]), []);

        // Rewriting the emptiest file leaves 500 dead bytes of 1,900.
        assert_eq!(runs_of(&[full(600), full(300), full(500)]), [(1, 1)]);

        // One rewrite would leave 900 dead bytes of 1,800, so a second one follows.
        assert_eq!(runs_of(&[full(200), full(300), full(400)]), [(0, 1)]);
    }

    #[test]
    fn one_checkpoint_copies_a_bounded_amount() {
        let half_dead = [full(FILE_BYTES / 2); 100];

        let runs = runs_of(&half_dead);

        // One checkpoint copies at most the size of two full files. That covers four half-dead
        // files, of which each pair becomes one new file.
        assert_eq!(runs, [(0, 1), (2, 3)]);
    }

    #[test]
    fn a_file_with_unknown_live_bytes_or_with_damage_is_never_chosen() {
        let unsettled = FileUsage { is_settled: false, ..full(0) };
        let damaged = FileUsage { is_damaged: true, ..full(0) };

        assert_eq!(runs_of(&[unsettled; 20]), []);
        assert_eq!(runs_of(&[damaged; 20]), []);
    }

    #[test]
    fn a_few_small_neighbours_are_not_joined() {
        let files = [file(1, 1); SMALL_FILES_MAX - 1];

        assert_eq!(runs_of(&files), []);
    }

    #[test]
    fn many_small_neighbours_are_joined_without_the_largest() {
        // The first file is still small, but larger than all others together.
        let mut files = [file(1, 1); SMALL_FILES_MAX];
        files[0] = file(90, 90);

        assert_eq!(runs_of(&files), [(1, SMALL_FILES_MAX - 1)]);
    }
}
