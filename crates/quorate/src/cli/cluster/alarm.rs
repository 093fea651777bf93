//! `alarm`: lists and clears alarms.

use clap::Subcommand;
use quorate_client::MemberListOptions;
use quorate_client::message::{AlarmMember, AlarmResponse, Member};

use super::lookup::name;
use crate::cli::failure::Failure;
use crate::cli::output::json::Object;
use crate::cli::output::{Outcome, Style, Table};
use crate::cli::session::Session;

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

        // The output of `disarm` lists the alarms that it has actually cleared.
        if let Self::Disarm = self {
            let mut cleared = Vec::new();
            for alarm in response.alarms {
                cleared.extend(client.alarm_disarm(alarm).await?.alarms);
            }
            response.alarms = cleared;
        }

        session.print(&outcome(&response, &members, printer.style))
    }
}

/// Lists the alarms. `members` supplies the names for their member ids.
fn outcome(response: &AlarmResponse, members: &[Member], style: Style) -> Outcome {
    let rows: Vec<_> = response.alarms.iter().map(|alarm| cells(alarm, members)).collect();
    let lines: Vec<_> = rows.iter().map(|row| row.join(", ")).collect();
    let alarms: Vec<_> = response.alarms.iter().map(|alarm| json(alarm, style)).collect();

    Outcome::new(response.header, lines)
        .with_table(Table::new(["MEMBER", "ID", "ALARM"], rows))
        .optional("alarms", alarms)
}

/// Returns the table cells of an alarm, in column order.
fn cells(alarm: &AlarmMember, members: &[Member]) -> [String; 3] {
    [
        name(members, alarm.member_id),
        format!("{:x}", alarm.member_id),
        alarm.alarm().as_str_name().to_owned(),
    ]
}

/// Returns etcd's `AlarmMember`.
fn json(alarm: &AlarmMember, style: Style) -> Object {
    Object::new().id("memberID", alarm.member_id, style).field("alarm", alarm.alarm)
}
