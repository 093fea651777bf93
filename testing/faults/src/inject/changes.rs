//! The changes of the members.
//!
//! **Invariant.** The run does only what a supervisor and a script would do. It restarts a process
//! that it has stopped, with the same command, and it repeats a `member` command that has failed.

use std::fs;

use anyhow::{Context, Result, ensure};
use quorate_cluster::ports;

use crate::changes::{Action, Change, Entry, StopSignal};
use crate::cluster::{name, url};
use crate::load::members::{BALLAST_VALUES, MemberCommand};
use crate::run::Run;

/// A part of the message with which a removed member exits.
const REMOVED: &str = "removed from the cluster";

/// The facts about a member that every member must list alike.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Listed {
    name: String,
    peer_urls: Vec<String>,
    is_learner: bool,
}

impl Run<'_> {
    /// Writes the ballast, and compacts it out of all logs. From then on, an empty member can catch
    /// up only by downloading a checkpoint with value files.
    pub(crate) async fn prepare_changes(&mut self) -> Result<()> {
        for number in 0..BALLAST_VALUES {
            let write =
                async |run: &mut Self| Ok(run.load.write_ballast(number).await.then_some(()));
            self.wait_for("a write of the ballast", write).await?;
        }

        let voters = self.cluster.voters.clone();
        self.compact_logs(&voters, voters[0]).await
    }

    /// Applies a change, and waits until all members are ready voters.
    pub(crate) async fn change(&mut self, change: Change) -> Result<String> {
        let effect = match change.action {
            Action::Join | Action::Add | Action::AddLearner => self.add(change).await?,
            Action::Remove => self.remove(change).await?,
            Action::Empty(entry) => self.empty(change, entry).await?,
            Action::MoveStopped | Action::MoveRunning => self.move_member(change).await?,
        };

        for member in self.cluster.voters.clone() {
            self.wait_until_ready(member).await?;
            self.check_list(member).await?;
        }
        Ok(effect)
    }

    /// Adds a member. As in a `StatefulSet`, it may have the name and the URLs of a removed one.
    async fn add(&mut self, change: Change) -> Result<String> {
        let mut slots = 0..self.cluster.members.len();
        let member = slots.find(|slot| !self.cluster.voters.contains(slot));
        let member = member.expect("the schedule limits the size");
        let is_learner = change.action == Action::AddLearner;

        if change.action == Action::Join {
            self.configure(member, Entry::Join);
        } else {
            let peer_url = self.cluster.members[member].peer_url();
            self.execute(member, change, MemberCommand::Add { peer_url, is_learner }).await?;
            self.configure(member, Entry::Existing);
        }
        self.start_with_stops(member, change).await?;

        let id = self.id_of(member).await?;
        if is_learner {
            self.execute(member, change, MemberCommand::Promote { id }).await?;
        }

        self.cluster.voters.push(member);
        Ok(format!("{} votes as {id:x}", name(member)))
    }

    /// Removes a member, which must exit by itself, even if it was down during its removal.
    async fn remove(&mut self, change: Change) -> Result<String> {
        let member = self.choose_voter(change).await?;
        let id = self.id_of(member).await?;

        self.cluster.leaving = Some(member);
        self.execute(member, change, MemberCommand::Remove { id }).await?;
        self.cluster.voters.retain(|voter| *voter != member);
        self.cluster.leaving = None;

        let mut process = self.cluster.release(member);
        let exit = self.wait_for_exit(&mut process).await;
        let log = self.cluster.excerpt(member);
        let status = exit.with_context(|| format!("{} was removed{log}", name(member)))?;
        ensure!(
            matches!(status.code(), Some(0 | 1)) && log.contains(REMOVED),
            "{} ended with {status}, but must report its removal{log}",
            name(member)
        );

        fs::remove_dir_all(&self.cluster.members[member].data_dir)?;
        Ok(format!("{} reported its removal, and exited", name(member)))
    }

    async fn empty(&mut self, change: Change, entry: Entry) -> Result<String> {
        let member = self.choose_voter(change).await?;
        let id = self.id_of(member).await?;

        self.stop(member, StopSignal::Kill).await?;
        fs::remove_dir_all(&self.cluster.members[member].data_dir)?;
        self.configure(member, entry);
        self.start_with_stops(member, change).await?;

        self.check_id(member, id).await?;
        Ok(format!("{} votes again", name(member)))
    }

    /// Gives a member another peer port. Its other settings stay, however outdated they are.
    async fn move_member(&mut self, change: Change) -> Result<String> {
        let member = self.choose_voter(change).await?;
        let id = self.id_of(member).await?;
        let port = ports::free();
        let update = MemberCommand::Update { id, peer_url: url(port) };

        if change.action == Action::MoveStopped {
            self.stop(member, StopSignal::Terminate).await?;
            self.execute(member, change, update).await?;
        } else {
            self.execute(member, change, update).await?;
            self.stop(member, StopSignal::Terminate).await?;
        }

        let moved = &mut self.cluster.members[member];
        moved.initial_cluster = moved.initial_cluster.replace(&moved.peer_url(), &url(port));
        moved.peer_port = port;
        moved.peer_listener_port = port;
        self.start_with_stops(member, change).await?;

        self.check_id(member, id).await?;
        Ok(format!("{} votes at {}", name(member), url(port)))
    }

    async fn choose_voter(&mut self, change: Change) -> Result<usize> {
        let leader = self.leader().await?;
        let voters = &self.cluster.voters;
        let position = voters.iter().position(|voter| *voter == leader);
        let position =
            position.with_context(|| format!("{} leads without a vote", name(leader)))?;
        Ok(voters[(position + change.target) % voters.len()])
    }

    /// Gives an empty member the settings with which it finds the present voters.
    fn configure(&mut self, member: usize, entry: Entry) {
        let others = self.other_voters(member);
        let members = &mut self.cluster.members;
        let mut flags = self.plan.options.flags.clone();
        let mut pairs = Vec::new();

        match entry {
            Entry::Join => {
                let urls: Vec<_> =
                    others.iter().map(|other| members[*other].client_url()).collect();
                flags.push(format!("--join={}", urls.join(",")));
            }
            Entry::Existing => {
                for listed in others.into_iter().chain([member]) {
                    pairs.push(format!("{}={}", name(listed), members[listed].peer_url()));
                }
                flags.push("--initial-cluster-state=existing".to_owned());
            }
        }

        members[member].initial_cluster = pairs.join(",");
        members[member].flags = flags;
    }

    /// Starts a member, interrupts it as `change` requires, and waits until it has the ballast.
    async fn start_with_stops(&mut self, member: usize, change: Change) -> Result<()> {
        self.cluster.start(member)?;
        for stop in change.start_stops.into_iter().flatten() {
            self.interrupt(member, stop).await?;
        }

        let event = format!("{} to serve the ballast", name(member));
        let serves = async |run: &mut Self| Ok(run.load.has_ballast(member).await?.then_some(()));
        self.wait_for(&event, serves).await
    }

    /// Sends a command that concerns `member`, and repeats it until the cluster lists its effect.
    async fn execute(
        &mut self,
        member: usize,
        change: Change,
        command: MemberCommand,
    ) -> Result<()> {
        // The first attempt may go to the changing member itself.
        let load = self.load.clone();
        let receiver = choose(&self.cluster.voters);
        let interruption = async {
            let Some(stop) = change.command_stop else { return Ok(()) };
            self.interrupt(member, stop).await
        };
        let (mut answer, interrupted) =
            tokio::join!(load.send_command(receiver, &command), interruption);
        interrupted?;

        let others = self.other_voters(member);
        let repeat = async |_: &mut Self| {
            let receiver = choose(&others);
            let Some(members) = load.list_members(receiver).await else { return Ok(None) };
            if command.is_applied(&members) {
                return Ok(Some(()));
            }

            ensure!(answer.is_err(), "{} still lists {members:?}", name(receiver));
            answer = load.send_command(receiver, &command).await;
            Ok(None)
        };
        let result = self.wait_for("the effect of the command", repeat).await;

        result.with_context(|| match answer {
            Ok(()) => format!("{command:x?} has succeeded"),
            Err(error) => format!("{command:x?} has failed with '{error}'"),
        })
    }

    async fn id_of(&mut self, member: usize) -> Result<u64> {
        let event = format!("the status of {}", name(member));
        let status = self.wait_for(&event, async |run| Ok(run.load.status(member).await)).await?;
        Ok(status.header.context("a status has no header")?.member_id)
    }

    async fn check_id(&mut self, member: usize, expected: u64) -> Result<()> {
        let id = self.id_of(member).await?;
        ensure!(id == expected, "{} has returned as {id:x}, not as {expected:x}", name(member));
        Ok(())
    }

    /// Waits until a member passes `/readyz`. The list of the members does not show whether an
    /// emptied member has regained its vote.
    async fn wait_until_ready(&mut self, member: usize) -> Result<()> {
        let probe = async |run: &mut Self| {
            let body = run.cluster.get(member, "/readyz").await.unwrap_or_default();
            Ok((body.trim() == "ok").then_some(()))
        };
        self.wait_for(&format!("{} to be ready", name(member)), probe).await
    }

    /// Waits until `observer` lists exactly the expected voters, with their names and URLs.
    async fn check_list(&mut self, observer: usize) -> Result<()> {
        let mut expected = Vec::new();
        for &voter in &self.cluster.voters {
            let peer_urls = vec![self.cluster.members[voter].peer_url()];
            expected.push(Listed { name: name(voter), peer_urls, is_learner: false });
        }
        expected.sort();

        let mut listed = Vec::new();
        let compare = async |run: &mut Self| {
            listed.clear();
            for member in run.load.list_members(observer).await.unwrap_or_default() {
                let is_learner = member.is_learner;
                listed.push(Listed { name: member.name, peer_urls: member.peer_ur_ls, is_learner });
            }
            listed.sort();
            Ok((listed == expected).then_some(()))
        };

        let result = self.wait_for(&format!("the list {expected:?}"), compare).await;
        result.with_context(|| format!("{} lists {listed:?}", name(observer)))
    }
}

fn choose(members: &[usize]) -> usize {
    members[fastrand::usize(..members.len())]
}
