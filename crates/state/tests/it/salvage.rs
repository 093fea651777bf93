//! Entries that follow a lost one.

use quorate_log::{BlockBuilder, EntryKind};
use quorate_proto::v1::{AppendRequest, CreateTopicRequest, TakeRequest, TopicSettings};
use quorate_raft::{Index, Term};
use quorate_state::ServerState;
use quorate_state::salvage::Salvage;

use crate::fixture::plain;

#[test]
fn finished_jobs_do_not_keep_later_ones_out_of_a_small_topic() {
    let topic = || "jobs".to_owned();
    let settings = Some(TopicSettings { max_bytes: Some(5000), ..TopicSettings::default() });
    let send = AppendRequest { topic: topic(), messages: vec![vec![0; 1000].into()], delay_ms: 0 };
    let take = TakeRequest { topic: topic(), max: 1, ack_within_ms: 0, is_shared: false };

    let mut log = BlockBuilder::new();
    log.push(EntryKind::Command, 1, 1, &plain(CreateTopicRequest { topic: topic(), settings }));
    for body in [plain(send), plain(take)].iter().cycle().take(40) {
        log.push(EntryKind::Command, 1, 1, body);
    }

    // Entry 1 is lost.
    let mut salvage = Salvage::new(ServerState::default(), Index::ZERO);
    for entry in log.finish(Index::new(2), Term::new(1)).entries() {
        salvage.apply(entry).unwrap();
    }

    let topics = salvage.finish().state.topics().reader();
    assert_eq!(topics.length("jobs"), Ok(20));
    assert_eq!(topics.topic("jobs").unwrap().settings.unwrap().max_bytes, Some(5000));
}
