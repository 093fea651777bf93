//! The facts that a start obtains from other members, and from the target of its backups.

use quorate_log::Identity;
use quorate_replica::start::{Answers, Founders, Listing, Mode, OtherVoter, Question};

use super::damage::{Quorum, find_quorum};
use super::founders::{self, Outcome};
use super::join::{Contacts, Joined};
use super::{Inspection, Start, Steps, survivors};
use crate::error::{ForceError, JoinError};

/// The replies to the questions of a start. `None` stands for a question that is still open.
///
/// The rules see only the summary in [`Answers`]. A reply also has the details that an action
/// needs: the members for a join, or the error for a refusal.
#[derive(Debug)]
pub(super) struct Replies<E> {
    is_added: bool,
    pub(super) cluster: Option<Result<Joined, JoinError>>,
    pub(super) archive: Option<Result<(), E>>,
    pub(super) founders: Option<Outcome>,
    pub(super) replacement: Option<Result<(), JoinError>>,
    pub(super) survivors: Option<Result<(), ForceError>>,
    other_voter: Option<OtherVoter>,
    pub(super) quorum: Option<Quorum>,
}

impl<E> Replies<E> {
    pub(super) const fn new() -> Self {
        Self {
            is_added: false,
            cluster: None,
            archive: None,
            founders: None,
            replacement: None,
            survivors: None,
            other_voter: None,
            quorum: None,
        }
    }

    /// Summarizes the replies for the rules. `stored` is the owner of the directory's data.
    pub(super) fn answers(&self, stored: Option<Identity>) -> Answers {
        let founders = self.founders.as_ref().map(|outcome| match outcome {
            Outcome::Founded(_) => Founders::HaveData,
            Outcome::AllBlank => Founders::AllBlank,
            Outcome::Unknown => Founders::Unknown,
        });

        Answers {
            is_added: self.is_added,
            cluster: self.cluster.as_ref().map(|reply| listing(reply, stored)),
            has_newer_archive: self.archive.as_ref().map(Result::is_err),
            founders,
            is_replaced: self.replacement.as_ref().map(Result::is_err),
            has_better_survivor: self.survivors.as_ref().map(Result::is_err),
            other_voter: self.other_voter,
            has_quorum_of_others: self.quorum.as_ref().map(Quorum::is_serving),
        }
    }
}

fn listing(reply: &Result<Joined, JoinError>, stored: Option<Identity>) -> Listing {
    match reply {
        Ok(joined) if stored.is_some_and(|owner| joined.has_removed(owner)) => Listing::AddedAgain,
        Ok(_) => Listing::Listed,
        Err(JoinError::Unknown { .. }) => Listing::Unlisted,
        Err(JoinError::Unreachable { .. } | JoinError::Superseded { .. }) => Listing::Silent,
    }
}

impl<S: Steps> Start<S> {
    /// Obtains the reply to a question, and stores it.
    pub(super) async fn ask(
        &mut self,
        question: Question,
        found: &Inspection<S::Error>,
    ) -> Result<(), S::Error> {
        match question {
            Question::Addition => {
                self.config = self.steps.add_member().await?;
                self.replies.is_added = true;
            }
            Question::Cluster => {
                self.prepare_search().await?;
                self.replies.cluster = Some(self.find_cluster(found).await);
            }
            Question::Archive => self.replies.archive = Some(self.steps.check_archive().await),
            Question::Founders => {
                self.replies.founders = Some(founders::survey(&self.config).await?);
            }
            Question::Replacement => {
                let url = Contacts::of(&self.config).find_replacement(found.owner()).await;
                let error = url.map(|url| JoinError::Superseded { url });
                self.replies.replacement = Some(error.map_or(Ok(()), Err));
            }
            Question::Survivors => {
                let error = survivors::compare(&self.config, &self.disk()?, found.owner()).await?;
                self.replies.survivors = Some(error.map_or(Ok(()), Err));
            }
            Question::OtherVoter => {
                let disk = self.disk()?;
                let voter = survivors::find_other_voter(&self.config, &disk, found.owner()).await?;
                self.replies.other_voter = Some(voter);
            }
            Question::Quorum => {
                let damage = self.damage.as_ref().expect("only damage leads to this question");
                self.replies.quorum = Some(find_quorum(&self.config, damage).await);
            }
        }
        Ok(())
    }

    /// Prepares the directory and the contacts for [`Self::find_cluster`].
    async fn prepare_search(&mut self) -> Result<(), S::Error> {
        // A joining member creates its directories before it waits for its cluster. Bitnami's
        // scripts would otherwise empty the data directory, because it has no `member/snap`.
        if self.settings.mode != Mode::New {
            self.steps.create_layout()?;
        }

        // A member that has just added itself already has the current members.
        if !self.replies.is_added {
            let urls = self.steps.find_contacts().await;
            self.add_contacts(&urls);
        }
        Ok(())
    }

    /// Looks for a running cluster that lists this member's URL.
    async fn find_cluster(&self, found: &Inspection<S::Error>) -> Result<Joined, JoinError> {
        let contacts = Contacts::of(&self.config);
        let should_join = self.settings.mode != Mode::New;
        if found.knows_cluster() && !should_join {
            tracing::info!(
                "continuing a join; to bootstrap a cluster instead, empty {}",
                self.path()
            );
        }

        // Use the long timeout only if the member has no other way to start.
        let must_join = found.knows_cluster() || found.stored.is_none() && should_join;
        if must_join { contacts.find().await } else { contacts.search().await }
    }
}
