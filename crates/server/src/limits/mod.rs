//! The limits on memory and concurrent work. `quorate_http` has those of connections and calls.

pub(crate) mod inline;
pub(crate) mod lists;
pub(crate) mod memory;
pub(crate) mod metered_body;
pub(crate) mod pool;
pub(crate) mod responses;
pub(crate) mod scans;
pub(crate) mod sizes;
pub(crate) mod volume;
pub(crate) mod workers;
