//! The table of all members.

use ratatui::Frame;
use ratatui::layout::{Constraint, Rect};
use ratatui::style::Stylize;
use ratatui::text::{Line, Text};
use ratatui::widgets::{Cell, Row, Table};

use super::{bar, pane, quiet, role_style};
use crate::cli::cluster::display::model::Model;
use crate::cli::cluster::display::sample::{Cluster, Member, Role};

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

pub(super) fn draw(frame: &mut Frame<'_>, area: Rect, model: &Model) {
    let Some((cluster, _)) = model.cluster() else { return };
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
    let block = pane("Members").title_bottom(watchers_and_leases(cluster).not_dim());
    let table = Table::new(rows, WIDTHS).header(heading).block(block);
    frame.render_widget(table, area);
}

/// Summarizes the responding members. Each has its own watchers, but all store the same leases.
fn watchers_and_leases(cluster: &Cluster) -> String {
    let statuses = || cluster.members.iter().filter_map(Member::status);
    let watchers = statuses().map(|status| status.watchers).fold(0, u64::saturating_add);
    let behind = statuses().map(|status| status.watch_revisions_behind).max().unwrap_or(0);
    let newest = statuses().max_by_key(|status| status.applied_index);
    let leases = newest.and_then(|status| status.leases);
    let leases = leases.map_or_else(|| "unknown".to_owned(), |count| count.to_string());
    format!(" watchers {watchers}, slowest {behind} behind; leases {leases} ")
}

fn row<'a>(
    model: &'a Model,
    cluster: &'a Cluster,
    member: &'a Member,
    bar_columns: u16,
) -> Row<'a> {
    let is_selected = model.selected().is_some_and(|selected| selected.id == member.id);
    let marker = if is_selected { "▸ " } else { "  " };
    let role = model.role(&member.id);
    let status = model.known(&member.id).map(|(known, _)| &known.status);
    let number = |value: Option<u64>| right(value.map_or("–".to_owned(), |v| v.to_string()));
    let (sign, label, style) = role_style(role);
    let what = if member.is_learner && role == Some(Role::Follower) { "Learner" } else { label };
    let vote = status.and_then(|status| status.voted_for.as_deref());
    let timer = status.and_then(|status| status.election_timer).filter(|_| role.is_some());
    let row = Row::new([
        Cell::from(format!("{marker}{}", member.name())),
        Cell::from(format!("{sign} {what}")).style(style),
        Cell::from(number(status.map(|status| status.term))),
        Cell::from(vote.map_or("–", |id| cluster.name(id))),
        Cell::from(number(status.map(|status| status.commit_index))),
        Cell::from(number(status.map(|status| status.applied_index))),
        Cell::from(number(model.lag(&member.id))),
        Cell::from(timer.map_or(String::new(), |t| bar(t.elapsed_ms, t.limit_ms, bar_columns))),
    ]);
    match (is_selected, role) {
        (true, _) => row.bold(),
        (false, Some(_)) => row,
        (false, None) => row.dim(),
    }
}

fn right(text: String) -> Text<'static> {
    Text::from(Line::from(text).right_aligned())
}
