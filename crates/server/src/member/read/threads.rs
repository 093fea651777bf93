//! The threads on which a read runs.
//!
//! One runtime thread serves many clients and health probes, so a read must not block that thread
//! for long. Reading a few keys is faster than switching threads, so such reads run inline. Longer
//! reads run on a blocking thread. They use an immutable view of the store, so they do not delay
//! writes. If the history that such a view retains exceeds the quota, the read fails.
//!
//! Values in files are loaded in a second step, once their size is known and charged. That step has
//! its own threads, so a slow disk delays no read that the memory can answer.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_http::budget::Owner;
use quorate_http::delivery::Delivery;
use quorate_store::{HasPairs, Interrupt, Reader, Unloaded};

use crate::common::Error;
use crate::limits::inline::{
    INLINE_BLOCK_BYTES_MAX, INLINE_VALUE_BYTES_MAX, INTERRUPT_STEPS, ThreadWork, spend_steps,
};
use crate::member::space::readers::read_overdue;
use crate::member::{Call, LocalMember};

/// The error for a read whose view retains the history that the writes need to be freed.
const DELAYS_WRITES: &str = "quorate: the read was aborted, because the history that it retains \
                             exceeds the quota or the member's memory; retry, or request fewer \
                             keys";

/// Runs a read that is estimated to be short. Returns `None` if it turns out to be long.
pub(super) fn try_inline<T>(reader: &Reader, read: impl FnOnce(&Reader) -> T) -> Option<T> {
    let interrupt = Interrupt::after(INTERRUPT_STEPS);
    let answer = reader.until(&interrupt, read);

    ThreadWork::on_steps(interrupt.steps());
    spend_steps(interrupt.steps());
    answer
}

impl Call {
    /// Runs a long read for the caller. The call's charge lasts until the read has ended.
    pub(crate) fn read_long<T: Send + 'static>(
        &self,
        reader: &Reader,
        read: impl Fn(&Reader) -> T + Send + Sync + 'static,
    ) -> BoxFuture<'_, Result<T, Error>> {
        // The thread holds the handle, because it may end after the call.
        let delivery = self.delivery();
        let read = move |reader: &Reader| {
            let _delivery = &delivery;
            read(reader)
        };

        self.member.read_long(self.owner(), reader.clone(), read)
    }
}

impl LocalMember {
    /// Reads the values of a response in the owner's turn, unless a few are all in memory.
    /// `delivery` must have their charge.
    pub(crate) async fn load<T: HasPairs + Send + 'static>(
        &self,
        owner: Owner,
        delivery: Delivery,
        mut unloaded: Unloaded<T>,
    ) -> Result<T, Error> {
        if unloaded.bytes() <= INLINE_VALUE_BYTES_MAX && unloaded.try_load(INLINE_BLOCK_BYTES_MAX) {
            return Ok(unloaded.load()?);
        }

        // The thread holds the handle, because it may end after the call.
        let load = move || {
            let _delivery = delivery;
            unloaded.load()
        };
        let loaded = self.resources.loaders.run(owner, load).await?;
        Ok(loaded?)
    }

    /// Runs a long read on a blocking thread, in the owner's turn. Dropping the future ends it. The
    /// read may run more than once, each time on the current state.
    pub(crate) fn read_long<'m, T: Send + 'static>(
        self: &'m Arc<Self>,
        owner: Owner,
        reader: Reader,
        read: impl Fn(&Reader) -> T + Send + Sync + 'static,
    ) -> BoxFuture<'m, Result<T, Error>> {
        let member = self.clone();
        let until_overdue = move |compacted: i64| {
            let member = member.clone();
            async move {
                read_overdue(&member, compacted).await;
                Error::Unavailable(DELAYS_WRITES.into())
            }
        };

        // The box keeps the future of every short read small.
        Box::pin(self.resources.readers.read(owner, reader, until_overdue, read))
    }
}
