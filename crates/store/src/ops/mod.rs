//! The execution of reads, writes and transactions.

pub(crate) mod compare;
pub(crate) mod cost;
pub(crate) mod cursor;
mod loads;
mod plan;
pub(crate) mod prefetch;
pub(crate) mod range;
mod sort;
pub(crate) mod summary;
pub(crate) mod txn;
pub(crate) mod work;
pub(crate) mod write;
