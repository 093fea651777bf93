//! `alarm`: lists and clears alarms.

use clap::Subcommand;
use quorate_client::MemberListOptions;
use quorate_client::message::AlarmMember;

use super::move_leader::name;
use crate::cli::Session;
use crate::cli::failure::Failure;
use crate::cli::output::json::Object;
use crate::cli::output::{Outcome, Table};

const EXAMPLES: &str = "\
Examples:
  quorate alarm list      prints nothing if there is no alarm
  quorate alarm disarm

The alarm NOSPACE rejects new data. It ends by itself once there is space again, unless an operator
has raised it. If the cause remains, a disarmed alarm returns with the next write.";

#[derive(Debug, Subcommand)]
pub(crate) enum Alarm {
    /// List the active alarms
    #[command(after_help = EXAMPLES)]
    List,
    /// Clear all alarms, and list them
    #[command(after_help = EXAMPLES)]
    Disarm,
}

impl Alarm {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let Session { client, printer, .. } = session;
        let members = client.member_list(MemberListOptions::new().serializable()).await?.members;
        let mut response = client.alarm_list().await?;
        if let Self::Disarm = self {
            for alarm in std::mem::take(&mut response.alarms) {
                response.alarms.extend(client.alarm_disarm(alarm).await?.alarms);
            }
        }
        let row = |alarm: &AlarmMember| {
            let name = name(&members, alarm.member_id);
            [name, format!("{:x}", alarm.member_id), alarm.alarm().as_str_name().to_owned()]
        };
        let json = |alarm: &AlarmMember| {
            Object::new().id("memberID", alarm.member_id, printer.style).field("alarm", alarm.alarm)
        };
        let rows = || response.alarms.iter().map(row);
        let outcome = Outcome::new(response.header, Vec::from_iter(rows().map(|it| it.join(", "))))
            .with_table(Table::new(["MEMBER", "ID", "ALARM"], rows()))
            .optional("alarms", Vec::from_iter(response.alarms.iter().map(json)));
        session.print(&outcome)
    }
}
