//! The table of all members.

use quorate_server::report::{ClusterStatus, Member, Role};
use ratatui::Frame;
use ratatui::layout::{Constraint, Rect};
use ratatui::style::Stylize;
use ratatui::text::{Line, Text};
use ratatui::widgets::{Cell, Row, Table};

use super::{Badge, bar, pane, quiet};
use crate::cli::cluster::display::model::Model;
use crate::cli::cluster::status::leader_leases;

const WIDTHS: [Constraint; 8] = [
    Constraint::Fill(1),
    Constraint::Length(11),
    Constraint::Length(6),
    Constraint::Length(7),
    Constraint::Length(10),
    Constraint::Length(10),
    Constraint::Length(7),
    Constraint::Fill(1),
];

/// The total width of the fixed columns, the gaps and the border.
const WIDTHS_SUM: u16 = 11 + 6 + 7 + 10 + 10 + 7 + 7 + 2;

/// Returns the height of the table, including its heading and border.
pub(super) fn height(members: u16) -> u16 {
    members.saturating_add(3)
}

/// Draws one row for each member, above a summary of the watchers and the leases.
pub(super) fn draw(frame: &mut Frame<'_>, area: Rect, model: &Model) {
    let Some(cluster) = model.cluster() else { return };

    let heading = Row::new([
        Text::from("  MEMBER"),
        Text::from("ROLE"),
        right("TERM".into()),
        Text::from("VOTE"),
        right("COMMITTED".into()),
        right("APPLIED".into()),
        right("BEHIND".into()),
        Text::from("TIMER"),
    ])
    .style(quiet());

    // The name and timer columns each get half of the remaining width.
    let bar_columns = area.width.saturating_sub(WIDTHS_SUM) / 2;
    let rows = cluster.members.iter().map(|member| row(model, cluster, member, bar_columns));

    let mut block = pane("Members").title_bottom(watchers_and_leases(cluster).not_dim());
    if let Some(state) = leader_leases(cluster) {
        let title = format!(" leader leases {state} ").not_dim();
        block = block.title(Line::from(title).right_aligned());
    }

    let table = Table::new(rows, WIDTHS).header(heading).block(block);
    frame.render_widget(table, area);
}

/// Summarizes the responding members. Each has its own watchers, but all store the same leases.
fn watchers_and_leases(cluster: &ClusterStatus) -> String {
    let watchers = cluster.statuses().map(|status| status.watchers).fold(0, u64::saturating_add);
    let behind = cluster.statuses().map(|status| status.watch_revisions_behind).max().unwrap_or(0);

    let newest = cluster.statuses().max_by_key(|status| status.applied_index);
    let leases = match newest.and_then(|status| status.leases) {
        Some(count) => count.to_string(),
        None => "unknown".to_owned(),
    };

    format!(" watchers {watchers}, slowest {behind} behind; leases {leases} ")
}

/// Returns the row of a member. If it does not respond, the row has its last status, dimmed.
fn row<'a>(
    model: &'a Model,
    cluster: &'a ClusterStatus,
    member: &'a Member,
    bar_columns: u16,
) -> Row<'a> {
    let is_selected = model.selected().is_some_and(|selected| selected.id == member.id);
    let marker = if is_selected { "▸ " } else { "  " };

    // A member that does not respond has no role.
    let role = model.role(&member.id);
    let status = model.last_status(&member.id).map(|last| &last.status);
    let vote = status.and_then(|status| status.voted_for.as_deref());

    // The timer of an old status would appear to stand still, so only a current one is shown.
    let timer = match model.current_status(&member.id).and_then(|status| status.election_timer) {
        Some(timer) => bar(timer.elapsed_ms, timer.limit_ms, bar_columns),
        None => String::new(),
    };

    let row = Row::new([
        Cell::from(format!("{marker}{}", member.name())),
        role_cell(member, role),
        number_cell(status.map(|status| status.term)),
        Cell::from(vote.map_or("–", |id| cluster.name(id))),
        number_cell(status.map(|status| status.commit_index)),
        number_cell(status.map(|status| status.applied_index)),
        number_cell(model.lag(&member.id)),
        Cell::from(timer),
    ]);

    if is_selected {
        row.bold()
    } else if role.is_none() {
        row.dim()
    } else {
        row
    }
}

/// Returns the cell with a member's role. `None` stands for an unresponsive member.
fn role_cell(member: &Member, role: Option<Role>) -> Cell<'static> {
    let Badge { sign, label, style } = Badge::of_member(member, role);
    Cell::from(format!("{sign} {label}")).style(style)
}

/// Returns a cell with a number, or with a dash if the number is unknown.
fn number_cell(number: Option<u64>) -> Cell<'static> {
    let text = match number {
        Some(number) => number.to_string(),
        None => "–".to_owned(),
    };
    Cell::from(right(text))
}

/// Aligns a text to the right.
fn right(text: String) -> Text<'static> {
    Text::from(Line::from(text).right_aligned())
}
