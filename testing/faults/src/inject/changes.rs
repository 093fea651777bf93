//! The changes of the members.
//!
//! **Invariant.** The run does only what a supervisor and a script would do. It restarts a process
//! that it has stopped, with the same command, and it repeats a `member` command that has failed.

use anyhow::{Context, Result, ensure};
use quorate_harness::ports;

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

/// A change with its member.
#[derive(Debug)]
pub(crate) struct Changing {
    change: Change,
    member: usize,
    /// The member's id before the change, unless the change adds it.
    id: Option<u64>,
    /// The member's peer port after the change.
    peer_port: u16,
    /// The `member` command with which the change begins, if it needs one.
    command: Option<MemberCommand>,
    /// The answer to the first attempt of that command.
    answer: Result<()>,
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

    /// Applies a change to a healthy cluster, and waits until all members are ready voters.
    pub(crate) async fn change(&mut self, change: Change) -> Result<String> {
        let leader = self.leader().await?;
        let mut changing = self.plan_change(change, leader).await?;

        // The first attempt may go to the changing member itself.
        self.begin_change(&mut changing, &self.cluster.voters.clone()).await?;
        self.finish_change(changing).await
    }

    /// Chooses the member and the command of a change.
    pub(super) async fn plan_change(&mut self, change: Change, leader: usize) -> Result<Changing> {
        let action = change.action;
        if let Action::Join | Action::Add | Action::AddLearner = action {
            return Ok(self.plan_addition(change));
        }

        let member = self.cluster.voter_after(leader, change.target)?;
        let id = self.id_of(member).await?;
        let mut peer_port = self.cluster.members[member].peer_port;
        let mut command = None;
        if action == Action::Remove {
            command = Some(MemberCommand::Remove { id });
        } else if let Action::MoveStopped | Action::MoveRunning = action {
            peer_port = ports::free();
            command = Some(MemberCommand::Update { id, peer_url: url(peer_port) });
        }
        Ok(Changing { change, member, id: Some(id), peer_port, command, answer: Ok(()) })
    }

    /// Plans a new member. As in a `StatefulSet`, it may have the name and URLs of a removed one.
    fn plan_addition(&self, change: Change) -> Changing {
        let mut slots = 0..self.cluster.members.len();
        let member = slots.find(|slot| !self.cluster.voters.contains(slot));
        let member = member.expect("the schedule limits the size");

        let peer_port = self.cluster.members[member].peer_port;
        let is_learner = change.action == Action::AddLearner;
        let add = MemberCommand::Add { peer_url: url(peer_port), is_learner };
        let command = (change.action != Action::Join).then_some(add);
        Changing { change, member, id: None, peer_port, command, answer: Ok(()) }
    }

    /// Takes the steps of a change that need no healthy cluster. Its command goes to one of
    /// `receivers` once, and may fail.
    pub(super) async fn begin_change(
        &mut self,
        changing: &mut Changing,
        receivers: &[usize],
    ) -> Result<()> {
        let Changing { change, member, .. } = *changing;
        match change.action {
            Action::Join => self.start_empty(member, Entry::Join)?,
            Action::Empty(entry) => {
                self.stop(member, StopSignal::Kill).await?;
                self.cluster.remove_data(member)?;
                self.start_empty(member, entry)?;
            }
            Action::Remove => self.cluster.leaving = Some(member),
            Action::MoveStopped => self.stop(member, StopSignal::Terminate).await?,
            Action::Add | Action::AddLearner | Action::MoveRunning => {}
        }

        let Some(command) = &changing.command else { return Ok(()) };
        changing.answer = self.send_once(member, change, command, choose(receivers)).await?;

        let is_added = matches!(command, MemberCommand::Add { .. }) && changing.answer.is_ok();
        if is_added {
            self.start_empty(member, Entry::Existing)?;
        }
        Ok(())
    }

    /// Completes a change that has begun, and waits until all members are ready voters.
    pub(super) async fn finish_change(&mut self, changing: Changing) -> Result<String> {
        let Changing { change, member, id, peer_port, command, answer } = changing;
        if let Some(command) = command {
            self.repeat_until_applied(member, command, answer).await?;
        }

        let effect = match change.action {
            Action::Join | Action::Add | Action::AddLearner => self.add(member, change).await?,
            Action::Remove => self.remove(member).await?,
            Action::Empty(_) => {
                self.wait_for_ballast(member, change).await?;
                format!("{} votes again", name(member))
            }
            Action::MoveStopped | Action::MoveRunning => {
                self.move_member(member, change, peer_port).await?
            }
        };

        if let Some(id) = id.filter(|_| change.action != Action::Remove) {
            self.check_id(member, id).await?;
        }
        for member in self.cluster.voters.clone() {
            self.wait_until_ready(member).await?;
            self.check_list(member).await?;
        }

        self.disruptions.changes += 1;
        Ok(effect)
    }

    /// Waits until a new member votes.
    async fn add(&mut self, member: usize, change: Change) -> Result<String> {
        // If the first attempt of its command has failed, the member has not started yet.
        if !self.cluster.is_started(member) {
            self.start_empty(member, Entry::Existing)?;
        }
        self.wait_for_ballast(member, change).await?;

        let id = self.id_of(member).await?;
        if change.action == Action::AddLearner {
            let promote = MemberCommand::Promote { id };
            let receiver = choose(&self.cluster.voters);
            let answer = self.send_once(member, change, &promote, receiver).await?;
            self.repeat_until_applied(member, promote, answer).await?;
        }

        self.cluster.voters.push(member);
        Ok(format!("{} votes as {id:x}", name(member)))
    }

    /// Waits until a removed member exits by itself, even if it was down during its removal.
    async fn remove(&mut self, member: usize) -> Result<String> {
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

        self.cluster.remove_data(member)?;
        Ok(format!("{} reported its removal, and exited", name(member)))
    }

    /// Starts a member at another peer port. Its other settings stay, however outdated they are.
    async fn move_member(&mut self, member: usize, change: Change, port: u16) -> Result<String> {
        if change.action == Action::MoveRunning {
            self.stop(member, StopSignal::Terminate).await?;
        }

        self.cluster.move_peer_port(member, port).await?;
        self.cluster.start(member)?;
        self.wait_for_ballast(member, change).await?;
        Ok(format!("{} votes at {}", name(member), url(port)))
    }

    /// Starts an empty member, with the settings that let it find the present voters.
    fn start_empty(&mut self, member: usize, entry: Entry) -> Result<()> {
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
        self.cluster.start(member)
    }

    /// Interrupts a starting member as `change` requires, and waits until it has the ballast.
    async fn wait_for_ballast(&mut self, member: usize, change: Change) -> Result<()> {
        for stop in change.start_stops.into_iter().flatten() {
            self.interrupt(member, stop).await?;
        }

        let event = format!("{} to serve the ballast", name(member));
        let serves = async |run: &mut Self| Ok(run.load.has_ballast(member).await?.then_some(()));
        self.wait_for(&event, serves).await
    }

    /// Sends a command that concerns `member`, interrupts it as `change` requires, and returns its
    /// answer.
    async fn send_once(
        &mut self,
        member: usize,
        change: Change,
        command: &MemberCommand,
        receiver: usize,
    ) -> Result<Result<()>> {
        let load = self.load.clone();
        let interruption = async {
            let Some(stop) = change.command_stop else { return Ok(()) };
            self.interrupt(member, stop).await
        };

        let (answer, interrupted) =
            tokio::join!(load.send_command(receiver, command), interruption);
        interrupted.map(|()| answer)
    }

    /// Repeats a command that concerns `member`, until the cluster lists its effect. `answer` is
    /// the answer to its first attempt.
    async fn repeat_until_applied(
        &mut self,
        member: usize,
        command: MemberCommand,
        mut answer: Result<()>,
    ) -> Result<()> {
        let load = self.load.clone();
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
