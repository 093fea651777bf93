//! The survey with which an empty founder learns whether its cluster already exists. The founder
//! asks each peer about that peer's own log, so the survey needs no quorum.

use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_raft::EntryId;
use quorate_replica::{Members, Survivor};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::listen::{RETRY_INTERVAL, Witness, while_answering};
use crate::config::NodeConfig;
use crate::error::StartError;
use crate::transport::{Dialer, members};

/// The duration of a survey. Running peers try to connect several times within it.
const DURATION: Duration = Duration::from_secs(3);

/// The result of a survey.
#[derive(Debug)]
pub(super) enum Outcome {
    /// A peer belongs to a founded cluster.
    Founded(Witness),
    /// All founders have answered, and none belongs to a founded cluster.
    AllBlank,
    /// Some founders have not answered.
    Unknown,
}

impl Outcome {
    pub(super) const fn witness(&self) -> Option<Witness> {
        match self {
            Self::Founded(witness) => Some(*witness),
            Self::AllBlank | Self::Unknown => None,
        }
    }
}

/// Asks the other founders about their logs. Ends early if any member with data connects.
pub(super) async fn survey(config: &NodeConfig) -> Result<Outcome, StartError> {
    if config.peers.is_empty() && !config.settings.listens_without_peers {
        return Ok(Outcome::AllBlank);
    }

    let own = Survivor {
        founded: config.cluster,
        member: config.member,
        last: EntryId::ZERO,
        members: Members::default(),
        is_forcing: false,
        leader: None,
    };

    let ends_at = Instant::now() + DURATION;
    let mut calls = Vec::new();
    for peer in &config.peers {
        calls.push(ask(config.dialer(), peer.urls.clone(), ends_at));
    }

    let work = async move {
        let answers = match try_join_all(calls).await {
            Ok(answers) => answers,
            Err(witness) => return Outcome::Founded(witness),
        };

        // Keep listening until the survey ends. The other founders still need this member's answer,
        // and a member that was added after the founding may yet connect.
        sleep_until(ends_at).await;
        if answers.contains(&false) { Outcome::Unknown } else { Outcome::AllBlank }
    };
    while_answering(config, own, work, |witness| Some(Outcome::Founded(witness))).await
}

/// Asks one founder, and returns whether it has answered in time. A founder with data is returned
/// as an error, so that `try_join_all` stops waiting for the others.
async fn ask(dialer: Dialer, urls: Vec<String>, ends_at: Instant) -> Result<bool, Witness> {
    let first_answer = async {
        loop {
            for url in dialer.select(&urls) {
                if let Ok(founder) = members::survey(&dialer, &url).await {
                    return founder;
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    };

    let Ok(founder) = timeout_at(ends_at, first_answer).await else { return Ok(false) };
    Witness::new(founder.member, founder.members.history_id()).map_or(Ok(true), Err)
}
