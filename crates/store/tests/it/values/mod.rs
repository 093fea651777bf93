//! Large values in files. `model/files.rs` compares random histories with the model.

pub(crate) mod checkpoints;
mod damage;
mod reads;
mod recovery;
mod space;
mod work;

use quorate_store::{Store, ValueLimits};

use self::checkpoints::Checkpoints;
use crate::fixture::Fixture;

/// The length of each test value. With [`LIMITS`], a block has two values, and a file has ten.
const VALUE_BYTES: usize = 1000;

/// The limits of these tests. Without a cache, each use of a value reads its file.
const LIMITS: ValueLimits = ValueLimits {
    block_bytes: 2 * VALUE_BYTES,
    file_bytes: 10 * VALUE_BYTES as u64,
    unflushed_bytes_max: 10 * VALUE_BYTES as u64,
    cache_bytes: 0,
    ..ValueLimits::STANDARD
};

/// A store with its checkpoints.
struct Member {
    fixture: Fixture,
    checkpoints: Checkpoints,
}

impl Member {
    /// Returns a member whose first `count` keys have their values in files.
    fn with_keys(count: usize) -> Self {
        let fixture = Fixture::of(Store::with_value_limits(LIMITS));
        let mut member = Self { fixture, checkpoints: Checkpoints::default() };

        for number in 0..count {
            member.fixture.put(&key(number), &value(number));
        }
        member.flush();
        member
    }

    /// Takes a checkpoint, which writes and repairs files. Then removes their values from memory.
    fn flush(&mut self) {
        self.checkpoints.take(&mut self.fixture.store);
        while self.fixture.store.free_compacted() {}
    }

    /// Compacts the whole history, and frees its versions.
    fn compact(&mut self) {
        self.fixture.compact(self.fixture.reader.revision()).unwrap();
        while self.fixture.store.free_compacted() {}
    }

    fn restart(&mut self) {
        self.fixture = Fixture::of(self.checkpoints.restore(LIMITS));
    }

    fn file_reads(&self) -> u64 {
        self.fixture.reader.activity().file_reads.value()
    }

    /// Checks that each of these keys can be read, and has the value with its own number.
    fn assert_readable(&self, numbers: impl IntoIterator<Item = usize>) {
        for number in numbers {
            assert_eq!(self.fixture.get(&key(number)).unwrap().value, value(number));
        }
    }
}

fn key(number: usize) -> String {
    format!("k{number:03}")
}

fn value(number: usize) -> String {
    format!("{number:04}").repeat(VALUE_BYTES / 4)
}
