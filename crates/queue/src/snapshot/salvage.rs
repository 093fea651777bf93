//! Building the topics from the intact pages of their deltas, with or without their head.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use quorate_codec::Page;

use super::format::{Loader, Run, next_element, read_content};
use super::stream::Input;
use super::{Loaded, RestoreError, damaged, open};
use crate::messages::{Content, Key, Message};
use crate::progress::{Progress, Stage};
use crate::state::State;
use crate::topic::TopicData;

/// Consecutive messages whose contents are lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostMessages {
    /// The name of their topic.
    pub topic: String,
    /// Their IDs.
    pub ids: RangeInclusive<u64>,
}

/// The intact contents of messages.
#[derive(Debug, Default)]
pub struct Remains {
    contents: BTreeMap<Key, Content>,
    /// The creation number of the newest topic with each name.
    topics: BTreeMap<String, u64>,
}

impl Remains {
    /// Adds a page of [`super::Snapshot::into_delta`].
    ///
    /// # Errors
    /// Fails if the page is invalid.
    pub fn add_page(&mut self, page: &Page) -> Result<(), RestoreError> {
        let mut current = self.read_context(&page.context)?;
        let mut data = &page.data[..];
        let mut input = Input::new(&mut data, u64::MAX);

        while !input.is_at_end()? {
            match (current, next_element(&mut input)?) {
                (Some(topic), Some(id)) => {
                    self.contents.insert(Key { topic, id }, read_content(&mut input)?);
                }
                (Some(_), None) => current = None,
                (None, topic) => current = topic,
            }
        }
        Ok(())
    }

    /// Records the topics of a page. Returns the one that it continues, if any.
    fn read_context(&mut self, mut context: &[u8]) -> Result<Option<u64>, RestoreError> {
        let mut input = Input::new(&mut context, u64::MAX);
        let [continues] = input.varints()?;

        let mut first = None;
        while !input.is_at_end()? {
            let [created] = input.varints()?;
            let newest = self.topics.entry(input.name()?.to_owned()).or_default();
            *newest = created.max(*newest);
            first.get_or_insert(created);
        }
        Ok(first.filter(|_| continues == 1))
    }

    /// Loads the output of [`super::Snapshot::write_head`], without its magic bytes. Omits the
    /// messages whose contents are lost, and appends them to `lost`.
    ///
    /// # Errors
    /// Fails if the head is invalid, or does not belong to the pages.
    pub fn with_head(
        self,
        mut head: &[u8],
        lost: &mut Vec<LostMessages>,
    ) -> Result<Loaded, RestoreError> {
        let mut loader = Loader::read_topics(&mut open(&mut head)?)?;
        for (topic, runs) in std::mem::take(&mut loader.missing) {
            for run in runs {
                for ids in self.insert_run(&mut loader, topic, &run)? {
                    // Members that have lost different messages must not found one cluster.
                    loader.state.counters.hash.take(topic, *ids.start(), &ids.end().to_le_bytes());

                    let topic = loader.state.topic(topic).data.name.to_string();
                    lost.push(LostMessages { topic, ids });
                }
            }
        }
        Ok(Loaded::new(loader.state))
    }

    /// Inserts the messages of a run whose contents exist. Returns the IDs of the others.
    fn insert_run(
        &self,
        loader: &mut Loader,
        topic: u64,
        run: &Run,
    ) -> Result<Vec<RangeInclusive<u64>>, RestoreError> {
        let end = run.first_id + run.length;
        let keys = Key { topic, id: run.first_id }..Key { topic, id: end };

        let mut lost = Vec::new();
        let mut expected = run.first_id;
        for (&Key { id, .. }, content) in self.contents.range(keys) {
            if expected < id {
                lost.push(expected..=id - 1);
            }
            expected = id + 1;

            let progress = run.progress_at(id - run.first_id);
            loader.insert(topic, Message { id, content: content.clone(), progress })?;
        }

        if expected < end {
            lost.push(expected..=end - 1);
        }
        Ok(lost)
    }

    /// Returns topics with default settings, in which every message waits. That includes the
    /// consumed messages that a delta still has.
    ///
    /// # Errors
    /// Fails if the pages contradict each other.
    pub fn without_head(self) -> Result<Loaded, RestoreError> {
        let mut loader = Loader { state: State::default(), missing: BTreeMap::new() };

        for (name, &topic) in &self.topics {
            if topic == 0 || loader.state.get_topic(topic).is_some() {
                return Err(damaged("the number of a topic is invalid"));
            }
            self.insert_topic(&mut loader, topic, name)?;
        }
        Ok(Loaded::new(loader.state))
    }

    fn insert_topic(
        &self,
        loader: &mut Loader,
        topic: u64,
        name: &str,
    ) -> Result<(), RestoreError> {
        let contents = self.contents.range(Key { topic, id: 0 }..=Key { topic, id: u64::MAX });
        let next_id = contents.clone().next_back().map_or(1, |(key, _)| key.id + 1);

        let state = &mut loader.state;
        state.add_topic(TopicData {
            next_id,
            next_position: next_id,
            ..TopicData::new(topic, name)
        });
        state.counters.next_topic = state.counters.next_topic.max(topic + 1);
        state.counters.hash.create(topic, name);

        for (&Key { id, .. }, content) in contents {
            let counters = &mut loader.state.counters;
            counters.revision = counters.revision.max(content.revision);
            counters.hash.append(topic, id, &content.body);

            let progress = Progress::new(Stage::Waiting, id);
            loader.insert(topic, Message { id, content: content.clone(), progress })?;
        }
        Ok(())
    }
}
