//! The commands that read or write more keys than one request can hold.

pub(in crate::cli) mod export;
pub(in crate::cli) mod pager;
pub(in crate::cli) mod revert;
mod write;

use std::collections::VecDeque;

use indicatif::{ProgressBar, ProgressStyle};
use quorate_client::message::KeyValue;
use quorate_client::{Client, Error};

use pager::Pager;

/// The keys of a prefix at one revision, in key order. Only one page is in memory.
struct Pairs<'a> {
    client: &'a Client,
    /// The revision. If it is 0, the first page sets it to the current one.
    revision: i64,
    pager: Option<Pager>,
    page: VecDeque<KeyValue>,
}

impl<'a> Pairs<'a> {
    fn of_prefix(client: &'a Client, prefix: &[u8], revision: i64) -> Self {
        Self { client, revision, pager: Some(Pager::new(prefix)), page: VecDeque::new() }
    }

    /// Returns pairs that have already been read.
    fn loaded(client: &'a Client, pairs: Vec<KeyValue>) -> Self {
        Self { client, revision: 0, pager: None, page: pairs.into() }
    }

    async fn peek(&mut self) -> Result<Option<&KeyValue>, Error> {
        while self.page.is_empty()
            && let Some(pager) = &mut self.pager
            && let Some((start, options)) = pager.request()
        {
            match self.client.get(start, options.revision(self.revision)).await {
                Ok(response) => {
                    if self.revision == 0 {
                        self.revision = response.header.unwrap_or_default().revision;
                    }
                    pager.on_page(&response);
                    self.page = response.kvs.into();
                }
                Err(error) if pager.is_too_large(&error) => pager.shrink(),
                Err(error) => return Err(error),
            }
        }
        Ok(self.page.front())
    }

    async fn next(&mut self) -> Result<Option<KeyValue>, Error> {
        self.peek().await?;
        Ok(self.page.pop_front())
    }
}

/// Returns a counter of keys, which is hidden unless stderr is a terminal.
fn progress(verb: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg} {human_pos} keys").expect("it is valid");
    ProgressBar::no_length().with_style(style).with_message(verb)
}

/// Returns a number of keys in words, such as `1 key`.
pub(super) fn keys(count: impl ToString) -> String {
    let count = count.to_string();
    if count == "1" { "1 key".to_owned() } else { format!("{count} keys") }
}
