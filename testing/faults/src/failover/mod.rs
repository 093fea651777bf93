//! The failover steps: while one member has a full, hung or slow disk, a client with all endpoints
//! must keep working. `check/failover.rs` has the rule.
//!
//! These steps run after the history was checked, because locks create revisions that its model
//! cannot explain.

mod application;
pub(crate) mod client;

use std::fmt::Write;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::task::JoinSet;

use self::application::Application;
use crate::check::failover::{Call, Rule};
use crate::cluster::name;
use crate::run::Run;
use crate::schedule::Fault;

impl Run<'_> {
    /// Injects a fault of a disk under a new application, and checks the calls of that application.
    pub(crate) async fn check_failover(&mut self, fault: Fault) -> Result<String> {
        let leader = self.leader().await?;
        let active = self.choose_members(fault, leader)?;
        let voters = self.cluster.voters.clone();
        let ports =
            Vec::from_iter(voters.iter().map(|voter| self.cluster.members[*voter].client_port));
        let faulty = voters.iter().position(|voter| *voter == active.member);
        let faulty = faulty.expect("only a voter is chosen");
        let key = format!("failover-{}", self.load.now());
        let mut tasks = JoinSet::new();
        let application = Application::start(&ports, faulty, key.into(), &mut tasks);
        let is_ready = async |_: &mut Self| Ok(application.is_ready().await.then_some(()));
        self.wait_for("the client to use all members", is_ready).await?;

        let mut disk = self.break_disk(active).await?;
        let limit = Duration::from_secs(self.plan.options.failover_limit.into());
        let rule = Rule { fault: application.now(), limit };
        self.use_reserve(active, &disk).await?;
        application.on_fault();
        let check = async |run: &mut Self| {
            run.keep_broken(&disk)?;
            if let Some(message) = application.wrong.take() {
                bail!("{message}");
            }
            rule.check(&application.calls.borrow(), application.now())
        };
        let recovery = self.wait_for("the client to complete its calls", check).await;
        tasks.shutdown().await;
        let member = name(active.member);
        if recovery.is_err() {
            let path = self.cluster.log(active.member).with_file_name("calls.txt");
            fs::write(path, list(&application.calls.borrow(), rule)?)?;
        }
        let recovery = recovery.with_context(|| format!("at {member}"))?;
        let effect = self.repair_disk(&mut disk).await?;
        for member in voters {
            let serves = async |run: &mut Self| Ok(run.load.serves(member).await.then_some(()));
            self.wait_for(&format!("{} to serve again", name(member)), serves).await?;
        }
        Ok(format!("{member} {effect}, which disturbed the client for {recovery:.1?}"))
    }
}

/// Returns a line for each call, with times in seconds since the fault.
fn list(calls: &[Call], rule: Rule) -> Result<String> {
    let seconds = |time: Duration| time.as_secs_f32() - rule.fault.as_secs_f32();
    let mut text = String::new();
    for Call { activity, invoked, returned, error } in calls {
        let invoked = seconds(*invoked);
        let returned = returned.map_or(f32::INFINITY, seconds);
        let result = error.as_deref().unwrap_or_default();
        writeln!(text, "{activity} from {invoked:.3} to {returned:.3} {result}")?;
    }
    Ok(text)
}
