//! The wait for the expiry of overdue keys. [`quorate_state::overdue`] has its rules.

use std::sync::Arc;

use quorate_auth::Access;
use quorate_state::overdue::{Suspects, WAIT_MAX};
use quorate_store::Deadline;
use tokio::time::{sleep, timeout};

use crate::common::Error;
use crate::member::Call;
use crate::member::timers::RETRY_PAUSE;
use crate::requests::slow::Part;

impl Call {
    /// Waits until the overdue keys that a read observes are deleted. The caller must have the
    /// `access`, because the wait reveals such keys.
    pub(crate) async fn await_expiry(&self, access: Access<'_>) -> Result<(), Error> {
        let Some(suspects) = self.suspects(access) else { return Ok(()) };

        // The box keeps the future of every other request small.
        Box::pin(self.until_expired(suspects)).await
    }

    /// Does the same for a write whose result depends on its keys, such as an increment.
    pub(in crate::member) async fn await_expiry_before_write(
        &self,
        access: Access<'_>,
    ) -> Result<(), Error> {
        let Some(suspects) = self.suspects(access) else { return Ok(()) };

        Box::pin(async {
            // The write would wait for a leader anyway, and then overtake that leader's expiry.
            if self.last_overdue(&suspects).await?.is_some() {
                self.linearize().await?;
                self.until_expired(suspects).await?;
            }
            Ok(())
        })
        .await
    }

    fn suspects(&self, access: Access<'_>) -> Option<Arc<Suspects>> {
        let member = &self.member;
        Suspects::of(access, &member.data.reader, || member.clock.now()).map(Arc::new)
    }

    async fn until_expired(&self, suspects: Arc<Suspects>) -> Result<(), Error> {
        // Without a leader, no key expires, and a serializable read must not wait for one.
        if self.member.node.leadership().borrow().leader.is_none() {
            return Ok(());
        }

        let _span = self.measurements.span(Part::Leader);
        let expiry = async {
            while let Some(overdue) = self.last_overdue(&suspects).await? {
                while self.member.data.reader.deadline(overdue.lease) == Some(overdue) {
                    sleep(RETRY_PAUSE).await;
                }
            }
            Ok(())
        };
        timeout(WAIT_MAX, expiry).await.unwrap_or(Ok(()))
    }

    async fn last_overdue(&self, suspects: &Arc<Suspects>) -> Result<Option<Deadline>, Error> {
        let reader = &self.member.data.reader;
        if suspects.are_few() {
            return Ok(suspects.last_overdue(reader));
        }

        let suspects = suspects.clone();
        self.read_long(reader, move |reader| suspects.last_overdue(reader)).await
    }
}
