//! A delta that is encoded while it is read, so that a checkpoint never copies a whole backlog.

use std::io;
use std::sync::Arc;

use quorate_codec::{Page, Pages};

use super::Snapshot;
use super::format::{self, Position};
use super::stream::{Output, write_name};

impl Snapshot {
    /// Returns the output of [`Self::write_delta`] as pages, which [`super::Remains`] can read.
    #[must_use]
    pub fn into_delta(self: Arc<Self>, after: u64) -> Pages {
        let mut next = Some(Position::default());

        Pages::new(move || {
            let Some(start) = next else { return Ok(None) };
            let mut data = Vec::new();
            let mut out = Output::to(&mut data);
            next = format::write_part(&self, after, start, &mut out)?;
            out.finish()?;

            Ok(Some(Page { context: self.context(after, start, next)?, data }))
        })
    }

    /// Returns the context of a page: 1 if it continues a topic, and each topic that it has.
    fn context(&self, after: u64, start: Position, end: Option<Position>) -> io::Result<Vec<u8>> {
        let mut context = Vec::new();
        let mut out = Output::to(&mut context);
        out.varints(&[start.id.is_some().into()])?;

        let topics_end = end.map_or(self.topics.len(), |end| end.topics + 1);
        for topic in &self.topics[start.topics..topics_end] {
            if topic.messages.has_any_after(after) {
                out.varints(&[topic.created])?;
                write_name(&mut out, &topic.name)?;
            }
        }

        out.finish()?;
        Ok(context)
    }
}
