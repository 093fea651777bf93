//! An in-memory cache of the most recent blocks.
//!
//! **Invariants.** The blocks are consecutive and end with the log's last entry. Eviction starts
//! with the oldest block and is independent of compaction. A reset clears the cache. A block is
//! never evicted before it is durable, because the cache holds the only readable copy.

use std::collections::VecDeque;

use quorate_raft::Index;

use crate::block::Block;
use crate::log::Sequence;

#[derive(Debug)]
pub(crate) struct Cache {
    blocks: VecDeque<(Sequence, Block)>,
    bytes: u64,
    bytes_max: u64,
}

impl Cache {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { blocks: VecDeque::new(), bytes: 0, bytes_max }
    }

    /// Adds a block, replacing all entries at or after its first index.
    pub(crate) fn push(&mut self, sequence: Sequence, block: Block) {
        self.truncate(block.first());
        self.bytes += block.bytes_len();
        self.blocks.push_back((sequence, block));
    }

    /// Evicts the oldest durable blocks until the cache is within its limit.
    pub(crate) fn shrink(&mut self, durable: Sequence) {
        while self.bytes > self.bytes_max
            && self.blocks.front().is_some_and(|&(sequence, _)| sequence <= durable)
        {
            let (_, block) = self.blocks.pop_front().expect("the cache is not empty");
            self.bytes -= block.bytes_len();
        }
    }

    pub(crate) fn clear(&mut self) {
        self.blocks.clear();
        self.bytes = 0;
    }

    /// Returns the first cached index.
    pub(crate) fn first(&self) -> Option<Index> {
        self.blocks.front().map(|(_, block)| block.first())
    }

    /// Returns the block that holds `index` and all later blocks, or nothing if `index` was
    /// evicted.
    pub(crate) fn from(&self, index: Index) -> impl Iterator<Item = &Block> {
        let held = self.first().is_some_and(|first| first <= index);
        let start = if held {
            self.blocks.partition_point(|(_, block)| block.next() <= index)
        } else {
            self.blocks.len()
        };

        self.blocks.range(start..).map(|(_, block)| block)
    }

    fn truncate(&mut self, from: Index) {
        while let Some((sequence, block)) = self.blocks.pop_back() {
            self.bytes -= block.bytes_len();
            if block.first() < from {
                let kept =
                    if block.next() > from { block.slice(block.first(), from) } else { block };
                self.bytes += kept.bytes_len();
                self.blocks.push_back((sequence, kept));
                return;
            }
        }
    }
}
