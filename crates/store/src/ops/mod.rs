//! The execution of reads, writes and transactions.

pub(crate) mod compare;
pub(crate) mod counter;
pub(crate) mod loads;
pub(crate) mod plan;
pub(crate) mod range;
pub(crate) mod txn;
pub(crate) mod work;
pub(crate) mod write;
