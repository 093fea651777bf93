//! The members of `quorate dev` while it runs: their states, and the one behind the dashboard.

use anyhow::{Context, Result};
use quorate_server::{ControlsRefusal, Host, Server};

use super::controls::{LEADER, MemberState, Origin, State};
use super::dashboard::Dashboard;
use super::{Member, stop};

/// The members that still belong to the cluster, and the servers of those that run.
pub(super) struct LocalCluster {
    pub(super) servers: Vec<Server>,
    /// The members with a server, in the order of `servers`, and then the stopped members.
    pub(super) members: Vec<Member>,
    pub(super) host: Host,
    pub(super) dashboard: Dashboard,
    /// True if users were enabled when a member was last stopped.
    pub(super) had_users: bool,
    /// The highest index that any member had applied when it was stopped.
    pub(super) stopped_index_max: u64,
}

impl LocalCluster {
    /// Returns the states of all members, sorted by name.
    pub(super) fn states(&self) -> Vec<MemberState> {
        let mut states: Vec<_> = self
            .members
            .iter()
            .map(|member| MemberState { name: member.name.clone(), state: member.state })
            .collect();

        states.sort_by(|one, other| one.name.cmp(&other.name));
        states
    }

    /// Returns the position of the member with this name, or that of the leader.
    pub(super) fn position_of(&self, name: &str) -> Result<usize> {
        if name != LEADER {
            let position = self.members.iter().position(|member| member.name == name);
            return position.with_context(|| format!("there is no member {name}"));
        }

        // An isolated member may still believe that it leads.
        let mut members = self.servers.iter().zip(&self.members);
        members
            .position(|(server, member)| server.is_leader() && member.state == State::Running)
            .context("no member leads at the moment; wait for the election, or name a member")
    }

    /// Returns whether the member at `position` has a server.
    pub(super) fn has_server(&self, position: usize) -> bool {
        position < self.servers.len()
    }

    /// Returns the position of the member behind the dashboard's port. It is the one that has run
    /// longest, so that the dashboard rarely switches.
    fn shown_position(&self) -> Option<usize> {
        let started = &self.members[..self.servers.len()];

        // At an isolated member, the console could neither read nor write while the others serve.
        let connected = started.iter().position(|member| member.state == State::Running);

        // If all are isolated, the others may have missed a logout, or the end of a role.
        let servers = self.servers.iter().enumerate().rev();
        let newest = servers.max_by_key(|(_, server)| server.applied_index());
        connected.or(newest.map(|(position, _)| position))
    }

    /// Connects the dashboard's port to a running member.
    pub(super) fn connect_dashboard(&self) {
        let port = self.shown_position().map(|position| self.members[position].port);
        self.dashboard.forward_to(port);
    }

    /// Fails unless the sender of a change has the right to it now.
    pub(super) async fn check(&self, origin: &Origin) -> Result<(), ControlsRefusal> {
        let Origin::Page(headers) = origin else { return Ok(()) };

        // A token that was issued without a quorum is valid only at the dashboard's member.
        match self.shown_position() {
            Some(position) if self.may_have_old_users(position) => Err(ControlsRefusal::Unchecked),
            Some(position) => self.servers[position].check_controls(headers).await,
            None if self.had_users => Err(ControlsRefusal::Unchecked),
            None => Ok(()),
        }
    }

    /// Returns whether an isolated member has missed entries that a stopped one knows. It could
    /// then accept a login that has ended.
    fn may_have_old_users(&self, position: usize) -> bool {
        let is_isolated = self.members[position].state == State::Isolated;
        let is_behind = self.servers[position].applied_index() < self.stopped_index_max;
        self.had_users && is_isolated && is_behind
    }

    /// Stops the member at `position`, unless it is already stopped.
    pub(super) async fn stop_member(&mut self, position: usize) -> Result<()> {
        self.members[position].state = State::Stopped;
        if !self.has_server(position) {
            return Ok(());
        }

        // An isolated member may not know that users were enabled.
        let applied_index = self.servers[position].applied_index();
        let is_behind = applied_index < self.stopped_index_max;
        let has_users = self.servers.iter().any(Server::has_users);
        self.had_users = has_users || (is_behind && self.had_users);
        self.stopped_index_max = self.stopped_index_max.max(applied_index);

        let name = self.members[position].name.clone();

        // The member moves to the end, so that the others keep the positions of their servers.
        self.members[position..].rotate_left(1);
        let server = self.servers.remove(position);
        self.connect_dashboard();

        for other in &self.servers {
            other.record_stop_of(&name);
        }
        stop(vec![server]).await
    }
}
