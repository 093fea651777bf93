//! The sharing of metrics pages between scrapes, which need no credentials.
//!
//! One page at a time is rendered, outside the threads that serve clients. It answers all scrapes
//! that arrived before it began. While clients leave pages unread, it also answers the scrapes of
//! the next second. A response has a deadline, so only a few pages exist at a time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_http::delivery::Guarded;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::common::diagnostics::contain;

/// The number of pages in memory at which a recent page is reused.
const PAGES_MAX: usize = 4;

/// The age up to which a page is recent.
const AGE_MAX: Duration = Duration::from_secs(1);

/// The state that all scrapes of one kind of page share.
#[derive(Debug, Default)]
pub(crate) struct Scrapes {
    /// The latest page. The lock is held while the next one is rendered.
    latest: Arc<Mutex<Option<Page>>>,
    /// The counter of the pages in memory, each of which holds a clone.
    pages: Arc<()>,
}

/// A rendered page, with the times at which its rendering began and ended.
#[derive(Debug)]
struct Page {
    text: Bytes,
    begun: Instant,
    ended: Instant,
}

impl Scrapes {
    /// Returns a shared page, or the result of `render`. Waits for a rendering that is under way.
    pub(crate) async fn page(
        &self,
        render: impl FnOnce() -> Result<String, String> + Send + 'static,
    ) -> Result<Bytes, String> {
        // The time is taken before the wait, so that a page begun meanwhile can answer this scrape.
        let arrived = Instant::now();
        let mut latest = self.latest.clone().lock_owned().await;
        if let Some(page) = &*latest
            && self.can_reuse(page, arrived)
        {
            return Ok(page.text.clone());
        }

        // The task owns the lock, so a cancelled scrape cannot start a second rendering.
        let counter = self.pages.clone();
        let task = spawn_blocking(move || {
            let begun = Instant::now();
            let rendered = contain(render).ok_or("the metrics cannot be rendered; see the log")?;

            // The page counts until the last response that shares it is dropped.
            let text = Bytes::from_owner(Guarded(rendered?.into(), counter));
            *latest = Some(Page { text: text.clone(), begun, ended: Instant::now() });
            Ok(text)
        });

        task.await.map_err(|error| error.to_string())?
    }

    /// Returns true if `page` may answer a scrape that arrived at the given time.
    fn can_reuse(&self, page: &Page, arrived: Instant) -> bool {
        // Such a page is as fresh as one that was rendered for this scrape.
        if arrived < page.begun {
            return true;
        }

        // One of the references is the counter itself.
        let pages_in_memory = Arc::strong_count(&self.pages) - 1;
        pages_in_memory >= PAGES_MAX && page.ended.elapsed() < AGE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pages_are_fresh_unless_earlier_ones_are_unread() {
        let scrapes = Scrapes::default();
        let scrape = async |number: usize| scrapes.page(move || Ok(number.to_string())).await;
        for number in 0..2 * PAGES_MAX {
            assert_eq!(scrape(number).await.unwrap(), number.to_string());
        }

        let begun = Instant::now();
        let mut unread = Vec::new();
        for number in 0..1000 {
            unread.push(scrape(number).await.unwrap());
        }
        unread.dedup();
        assert!(unread.len() as u64 <= PAGES_MAX as u64 + begun.elapsed().as_secs());

        drop(unread);
        assert_eq!(scrape(1000).await.unwrap(), "1000");
    }
}
