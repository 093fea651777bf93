//! Rendering of the display. Colours come from the terminal's palette, so both dark and light
//! themes work. Each role also has a symbol and a label.

mod members;
mod panes;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_server::report::{
    Check, ClusterStatus, Finding, Health, Member, Role, Severity, Verdict,
};
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Paragraph};

use super::model::Model;

/// The smallest terminal size at which the display is readable.
const WIDTH_MIN: u16 = 60;
const HEIGHT_MIN: u16 = 16;

/// The minimum width at which the events are shown beside the log.
const WIDTH_WIDE: u16 = 100;

/// The share of the width that the throughput takes beside the details, in percent.
const THROUGHPUT_PERCENT: u16 = 42;

/// The height of the log if the events are below it, including its border.
const STACKED_LOG_HEIGHT: u16 = 12;

/// The maximum number of problems that the header lists.
const PROBLEMS_MAX: usize = 4;

/// The columns at the end of the title for the label "paused" and its margins.
const PAUSED_WIDTH: usize = 9;

/// The height of the footer, which lists the keys.
const FOOTER_HEIGHT: u16 = 1;

/// Draws the whole screen.
pub(super) fn draw(frame: &mut Frame<'_>, model: &Model, now: Duration) {
    let area = frame.area();
    if area.width < WIDTH_MIN || area.height < HEIGHT_MIN {
        let text = format!("Terminal too small: need at least {WIDTH_MIN} × {HEIGHT_MIN}.");
        frame.render_widget(Paragraph::new(text), area);
        return;
    }

    let header = header_lines(model, now, area.width);
    let header_height = u16::try_from(header.len()).unwrap_or(u16::MAX);
    let rows =
        [Constraint::Length(header_height), Constraint::Fill(1), Constraint::Length(FOOTER_HEIGHT)];
    let [header_area, body_area, footer_area] = Layout::vertical(rows).areas(area);

    frame.render_widget(Paragraph::new(header), header_area);
    draw_body(frame, body_area, model, now);
    frame.render_widget(Paragraph::new(footer_line(model)), footer_area);
}

/// Draws three rows: the members, the throughput with the details, and the log with the events.
fn draw_body(frame: &mut Frame<'_>, area: Rect, model: &Model, now: Duration) {
    let Some(cluster) = model.cluster() else { return };
    let member_count = u16::try_from(cluster.members.len()).unwrap_or(u16::MAX);

    let table_height = if model.is_zoomed { 0 } else { members::height(member_count) };
    let rows = [
        Constraint::Length(table_height),
        Constraint::Length(panes::height(member_count)),
        Constraint::Fill(1),
    ];
    let [top, middle, bottom] = Layout::vertical(rows).areas(area);

    if !model.is_zoomed {
        members::draw(frame, top, model);
    }

    let columns = [Constraint::Percentage(THROUGHPUT_PERCENT), Constraint::Fill(1)];
    let [left, right] = Layout::horizontal(columns).areas(middle);
    panes::throughput(frame, left, model);
    panes::details(frame, right, model, now);

    // A narrow terminal has space for the events only while the member table is hidden.
    let layout = if area.width >= WIDTH_WIDE {
        Layout::horizontal([Constraint::Fill(1), Constraint::Fill(1)])
    } else if model.is_zoomed {
        Layout::vertical([Constraint::Length(STACKED_LOG_HEIGHT), Constraint::Fill(1)])
    } else {
        panes::log(frame, bottom, model);
        return;
    };

    let [log, events] = layout.areas(bottom);
    panes::log(frame, log, model);
    panes::events(frame, events, model, now);
}

/// Returns the header lines: the title, the health, the problems and the latest event.
fn header_lines(model: &Model, now: Duration, width: u16) -> Vec<Line<'static>> {
    let mut lines = vec![title_line(model, width)];

    let verdict = model.verdict();
    let (sign, colour) = match verdict.as_ref().map(|verdict| verdict.health) {
        Some(Health::Healthy) => ("●", Color::Green),
        Some(Health::Degraded) => ("▲", Color::Yellow),
        Some(Health::WritesFail | Health::NoLeader) | None => ("✕", Color::Red),
    };
    let text = match &verdict {
        Some(verdict) => verdict.to_string(),
        None => {
            let cause = model.failure().unwrap_or("waiting for the first poll");
            format!("No member answers: {cause}")
        }
    };
    lines.push(Line::from(vec![format!(" {sign} ").fg(colour).bold(), text.bold()]));

    if let Some((verdict, cluster)) = verdict.zip(model.cluster()) {
        for problem in problem_texts(&verdict, cluster) {
            lines.push(Line::from(problem).fg(colour));
        }
    }

    lines.push(latest_event_line(model, now));
    lines
}

/// Returns the first line, which names the cluster and the polled member, and shows a pause.
fn title_line(model: &Model, width: u16) -> Line<'static> {
    let source = match model.cluster() {
        Some(cluster) => {
            let polled = cluster.name(&cluster.collected_by);
            format!("  cluster {}, seen by {polled} ({})", cluster.cluster, model.endpoint())
        }
        None => "  connecting…".to_owned(),
    };
    let mut title = Line::from(vec![Span::from(" quorate ").bold().reversed(), source.into()]);

    if model.is_paused {
        let gap = usize::from(width).saturating_sub(title.width() + PAUSED_WIDTH);
        title.push_span(" ".repeat(gap));
        title.push_span(" paused ".bold().reversed());
    }

    title
}

/// Returns at most [`PROBLEMS_MAX`] lines. If there are more problems, the last line counts them.
fn problem_texts(verdict: &Verdict, cluster: &ClusterStatus) -> Vec<String> {
    let is_silent = |name: &str| {
        cluster.members.iter().any(|member| member.name() == name && member.status.is_none())
    };

    // The summary already names the silent members and their effect. A small terminal has no space
    // for advice, except that about an upgrade.
    let is_shown = |finding: &&Finding| {
        let is_summarized =
            finding.check == Check::Quorum || finding.member.as_deref().is_some_and(is_silent);
        !is_summarized && (finding.severity > Severity::Advice || finding.check == Check::Versions)
    };

    // The causes of several members can share a sentence, such as "The backup is failing."
    let mut seen = BTreeSet::new();
    let mut texts = Vec::new();
    for finding in verdict.findings.iter().filter(is_shown) {
        let mut sentences: Vec<_> = finding.cause.split_inclusive(". ").map(str::trim).collect();
        sentences.retain(|sentence| !seen.contains(sentence));
        texts.push(format!("   {}", sentences.join(" ")));
        seen.extend(sentences);
    }

    if texts.len() > PROBLEMS_MAX {
        let hidden = texts.split_off(PROBLEMS_MAX - 1).len();
        texts.push(format!("   {hidden} more problems; see 'quorate doctor'."));
    }

    texts
}

/// Returns a line with the latest event. Before the first event, the line is empty.
fn latest_event_line(model: &Model, now: Duration) -> Line<'static> {
    let Some(event) = model.events().next() else { return Line::default() };

    let age = age(now.saturating_sub(event.at));
    Line::from(format!("   {age} ago: {}", event.text)).style(quiet())
}

/// Returns the list of the keys and their current actions.
fn footer_line(model: &Model) -> Line<'static> {
    let bindings = [
        ("q", "quit"),
        ("↑ ↓", "member"),
        ("Enter", if model.is_zoomed { "whole cluster" } else { "only this member" }),
        ("p", if model.is_paused { "resume" } else { "pause" }),
    ];

    let mut line = Line::default();
    for (key, action) in bindings {
        line.push_span(Span::from(format!(" {key} ")).reversed());
        line.push_span(format!(" {action}  "));
    }

    line
}

/// Returns a border with a title.
fn pane(title: &str) -> Block<'static> {
    Block::bordered().border_style(quiet()).title(format!(" {title} ").bold())
}

/// Returns the style of borders and secondary text.
fn quiet() -> Style {
    Style::new().add_modifier(Modifier::DIM)
}

/// The appearance of a role.
struct Badge {
    sign: &'static str,
    label: &'static str,
    style: Style,
}

impl Badge {
    /// Returns the badge of a member in this role. `None` stands for an unresponsive member.
    fn of_member(member: &Member, role: Option<Role>) -> Self {
        let plain = Style::new();
        let bold = Style::new().bold();

        match role {
            Some(Role::Leader) => {
                Self { sign: "◆", label: "Leader", style: bold.fg(Color::Magenta) }
            }
            Some(Role::Follower) => {
                // A learner reports the role of a follower.
                let label = if member.is_learner { "Learner" } else { "Follower" };
                Self { sign: "●", label, style: plain.fg(Color::Green) }
            }
            Some(Role::Candidate) => {
                Self { sign: "▲", label: "Candidate", style: bold.fg(Color::Yellow) }
            }
            None => Self { sign: "✕", label: "Down", style: bold.fg(Color::Red) },
        }
    }
}

/// Returns a bar of width `columns`, filled to the fraction `part / whole`.
fn bar(part: u64, whole: u64, columns: u16) -> String {
    // If `whole` is zero, the bar stays empty.
    let scaled = part.min(whole).saturating_mul(columns.into());
    let filled = scaled.checked_div(whole).unwrap_or(0);

    let columns = usize::from(columns);
    let filled = usize::try_from(filled).unwrap_or(0).min(columns);
    "█".repeat(filled) + &"░".repeat(columns - filled)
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
