//! Rendering of the display. Colours come from the terminal's palette, so both dark and light
//! themes work. Each role also has a symbol and a label.

mod members;
mod panes;

use std::time::Duration;

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Paragraph};

use super::model::{Health, Model};
use super::sample::Role;

/// The smallest terminal size at which the display is readable.
const WIDTH_MIN: u16 = 60;
const HEIGHT_MIN: u16 = 16;
/// The minimum width at which the events are shown beside the log.
const WIDTH_WIDE: u16 = 100;

/// The maximum number of problems that the header lists.
const PROBLEMS_MAX: usize = 4;

/// The footer lists the keys.
const LINES_BELOW: u16 = 1;

/// Draws the whole screen.
pub(super) fn draw(frame: &mut Frame<'_>, model: &Model, now: Duration) {
    let area = frame.area();
    if area.width < WIDTH_MIN || area.height < HEIGHT_MIN {
        let text = format!("Terminal too small: need at least {WIDTH_MIN} × {HEIGHT_MIN}.");
        frame.render_widget(Paragraph::new(text), area);
        return;
    }
    let head = head(model, now, area.width);
    let lines_above = u16::try_from(head.len()).unwrap_or(u16::MAX);
    let rows =
        [Constraint::Length(lines_above), Constraint::Fill(1), Constraint::Length(LINES_BELOW)];
    let [above, middle, below] = Layout::vertical(rows).areas(area);
    frame.render_widget(Paragraph::new(head), above);
    body(frame, middle, model, now);
    frame.render_widget(Paragraph::new(keys(model)), below);
}

fn body(frame: &mut Frame<'_>, area: Rect, model: &Model, now: Duration) {
    let Some((cluster, _)) = model.cluster() else { return };
    let count = u16::try_from(cluster.members.len()).unwrap_or(u16::MAX);
    let table = if model.is_zoomed { 0 } else { members::height(count) };
    let rows =
        [Constraint::Length(table), Constraint::Length(panes::height(count)), Constraint::Fill(1)];
    let [table, middle, bottom] = Layout::vertical(rows).areas(area);
    if !model.is_zoomed {
        members::draw(frame, table, model);
    }
    let halves = [Constraint::Percentage(42), Constraint::Fill(1)];
    let [left, right] = Layout::horizontal(halves).areas(middle);
    panes::throughput(frame, left, model);
    panes::details(frame, right, model, now);
    let layout = match (area.width < WIDTH_WIDE, model.is_zoomed) {
        (true, false) => return panes::log(frame, bottom, model),
        (true, true) => Layout::vertical([Constraint::Length(12), Constraint::Fill(1)]),
        (false, _) => Layout::horizontal([Constraint::Fill(1), Constraint::Fill(1)]),
    };
    let [log, events] = layout.areas(bottom);
    panes::log(frame, log, model);
    panes::events(frame, events, model, now);
}

/// Returns the header lines: the title, the health, the problems, an upgrade and the latest event.
fn head(model: &Model, now: Duration, width: u16) -> Vec<Line<'static>> {
    let name = Span::from(" quorate ").bold().reversed();
    let facts = match model.cluster() {
        Some((cluster, endpoint)) => {
            let (id, polled) = (&cluster.id, cluster.name(&cluster.polled));
            format!("  cluster {id}, seen by {polled} ({endpoint})")
        }
        None => "  connecting…".to_owned(),
    };
    let mut title = Line::from(vec![name, facts.into()]);
    if model.is_paused {
        let used = u16::try_from(title.width()).unwrap_or(u16::MAX);
        let gap = usize::from(width.saturating_sub(used).saturating_sub(9));
        title.push_span(" ".repeat(gap));
        title.push_span(" paused ".bold().reversed());
    }
    let (health, text) = model.health();
    let (sign, colour) = match health {
        Health::Healthy => ("●", Color::Green),
        Health::Degraded => ("▲", Color::Yellow),
        Health::Lost => ("✕", Color::Red),
    };
    let health = Line::from(vec![format!(" {sign} ").fg(colour).bold(), text.bold()]);
    let change = model.events().next().map_or(Line::default(), |(at, text)| {
        let age = age(now.saturating_sub(at));
        Line::from(format!("   {age} ago: {text}")).style(quiet())
    });
    let mut problems: Vec<_> = model.problems().iter().map(|it| format!("   {it}")).collect();
    if problems.len() > PROBLEMS_MAX {
        let hidden = problems.drain(PROBLEMS_MAX - 1..).count();
        problems.push(format!("   {hidden} more problems; see 'quorate status --cluster'."));
    }
    let problems = problems.into_iter().map(|problem| Line::from(problem).fg(colour));
    let upgrade = model.cluster().and_then(|(cluster, _)| cluster.leader()?.1.upgrade.as_ref());
    let upgrade = upgrade.map(|text| Line::from(format!("   {text}")));
    [title, health].into_iter().chain(problems).chain(upgrade).chain([change]).collect()
}

fn keys(model: &Model) -> Line<'static> {
    let pairs = [
        ("q", "quit"),
        ("↑ ↓", "member"),
        ("Enter", if model.is_zoomed { "whole cluster" } else { "only this member" }),
        ("p", if model.is_paused { "resume" } else { "pause" }),
    ];
    let mut line = Line::default();
    for (key, what) in pairs {
        line.push_span(Span::from(format!(" {key} ")).reversed());
        line.push_span(format!(" {what}  "));
    }
    line
}

/// Returns a border with a title.
fn pane(title: &str) -> Block<'static> {
    Block::bordered().border_style(quiet()).title(format!(" {title} ").bold())
}

fn quiet() -> Style {
    Style::new().add_modifier(Modifier::DIM)
}

/// Returns the symbol, label and style of a role. `None` stands for an unresponsive member.
fn role_style(role: Option<Role>) -> (&'static str, &'static str, Style) {
    match role {
        Some(Role::Leader) => ("◆", "Leader", Style::new().fg(Color::Magenta).bold()),
        Some(Role::Follower) => ("●", "Follower", Style::new().fg(Color::Green)),
        Some(Role::Candidate) => ("▲", "Candidate", Style::new().fg(Color::Yellow).bold()),
        None => ("✕", "Down", Style::new().fg(Color::Red).bold()),
    }
}

/// Returns a bar of width `columns`, filled to the fraction `part / whole`.
fn bar(part: u64, whole: u64, columns: u16) -> String {
    let full = part.min(whole).saturating_mul(columns.into()).checked_div(whole).unwrap_or(0);
    let full = usize::try_from(full).unwrap_or(0).min(columns.into());
    "█".repeat(full) + &"░".repeat(usize::from(columns) - full)
}

/// Formats a duration in whole seconds, minutes or hours.
fn age(span: Duration) -> String {
    match span.as_secs() {
        seconds @ 0..60 => format!("{seconds} s"),
        seconds @ 60..3600 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

#[cfg(test)]
mod tests;
