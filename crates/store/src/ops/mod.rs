//! The execution of reads, writes and transactions.

pub(crate) mod budget;
mod compare;
pub(crate) mod cursor;
pub(crate) mod range;
pub(crate) mod txn;
pub(crate) mod write;
