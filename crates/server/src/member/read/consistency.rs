//! The waits until the local state is recent enough for a read.

use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::sleep;

use crate::common::Error;
use crate::member::measurements::Measurements;
use crate::member::{Call, LocalMember};
use crate::requests::slow::Part;

/// The pause between two checks whether a new voter counts.
const VOTE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

impl Call {
    /// Waits until the local state satisfies the requested consistency: bounded staleness,
    /// serializable or linearizable.
    pub(crate) async fn await_read(
        &self,
        staleness: Option<Duration>,
        is_serializable: bool,
    ) -> Result<(), Error> {
        // A bound on the staleness is the stronger guarantee, so it overrides `is_serializable`.
        if is_serializable && staleness.is_none() {
            return self.catch_up().await;
        }

        self.confirm(staleness).await?;
        self.await_vote().await
    }

    /// Waits until the local state is current or within `staleness`, and has its final revision.
    async fn confirm(&self, staleness: Option<Duration>) -> Result<(), Error> {
        self.member.confirm(staleness, &self.measurements).await?;

        // Before the bump of a restored cluster, a client would take its own cache for current,
        // because that has a higher revision. Kubernetes would then list objects that are gone.
        let has_revision = &self.member.lifecycle.has_time_and_revision;
        if !has_revision.initialized() {
            // The box keeps the future of every other request small.
            Box::pin(self.member.in_time(has_revision.wait())).await?;
        }
        Ok(())
    }

    /// Delays the answer of a new or replaced voter until its vote counts. Scripts rely on that
    /// vote once the member answers, and may then stop another one. Call this once the member has
    /// applied the log.
    pub(in crate::member) async fn await_vote(&self) -> Result<(), Error> {
        if !self.member.node.status().awaits_vote {
            return Ok(());
        }

        // The box keeps the future of every other request small.
        Box::pin(self.member.in_time(self.member.until_vote_counts())).await?;
        self.catch_up().await
    }

    /// Waits until a read of the local state is linearizable.
    pub(crate) async fn linearize(&self) -> Result<(), Error> {
        self.confirm(None).await
    }

    /// Waits until the local state is at least as new as before the last restart. Otherwise, reads
    /// during log replay could return older data than earlier reads did. Also waits while a
    /// peer's snapshot is loaded.
    pub(crate) async fn catch_up(&self) -> Result<(), Error> {
        let LocalMember { node, lifecycle, data, .. } = &*self.member;
        if node.halted().is_some() {
            return Err(Error::Stopped);
        }
        if lifecycle.has_caught_up() && !*data.is_loading.borrow() {
            return Ok(());
        }

        let _span = self.measurements.span(Part::Leader);
        let loaded = lifecycle.caught_up.wait().then(|()| data.until_loading(false));
        Box::pin(self.member.in_time(loaded)).await
    }
}

impl LocalMember {
    /// Waits while this member is meant to vote, but its vote does not count yet.
    pub(crate) async fn until_vote_counts(&self) {
        while self.node.status().awaits_vote {
            sleep(VOTE_CHECK_INTERVAL).await;
        }
    }

    /// Waits until the local state has every acknowledged write. With a `staleness`, it may lack
    /// the writes of that last period.
    async fn confirm(
        &self,
        staleness: Option<Duration>,
        measurements: &Measurements,
    ) -> Result<(), Error> {
        let report = |stages| measurements.record_stages(stages);
        let confirmed = Self::until_accepted(|| self.node.linearize_timed(staleness, report));
        Ok(self.in_time(confirmed).await??)
    }

    /// Waits until a read of the local state is linearizable, for a task or a probe. A call uses
    /// [`Call::linearize`], which also measures the wait.
    pub(crate) async fn linearize(&self) -> Result<(), Error> {
        self.confirm(None, &Measurements::NONE).await
    }
}
