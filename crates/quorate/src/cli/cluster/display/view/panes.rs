//! The panes below the table: throughput, member details, log entries and events.

use std::time::Duration;

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Stylize;
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Sparkline, Wrap};

use super::{age, bar, pane, quiet, role_style};
use crate::cli::cluster::display::model::{LastStatus, Model};
use crate::cli::cluster::display::sample::{Cluster, Entry, Member, Role, Status};

/// Returns the height of the throughput and details panes. The details of a leader need one line
/// per peer, plus one line for its log indexes.
pub(super) fn height(members: u16) -> u16 {
    members.saturating_add(2).clamp(6, 9)
}

/// Draws the number of entries that the cluster commits per second.
pub(super) fn throughput(frame: &mut Frame<'_>, area: Rect, model: &Model) {
    let block = pane("Throughput");
    let inner = block.inner(area);
    frame.render_widget(block, area);
    let [words, plot] = Layout::vertical([Constraint::Length(1), Constraint::Fill(1)]).areas(inner);
    let columns = usize::from(plot.width);
    let mut shown: Vec<Option<u64>> = model.rates().rev().take(columns).collect();
    shown.resize(columns, None);
    shown.reverse();
    let most = shown.iter().flatten().max().copied().unwrap_or(0);
    let now = model.rates().next_back().flatten();
    let text = match now {
        Some(rate) => format!("{rate} entries/s, peak {most}"),
        None => "no data yet".to_owned(),
    };
    frame.render_widget(Paragraph::new(text.bold()), words);
    let sparkline = Sparkline::default().data(shown).max(most.max(1)).cyan();
    frame.render_widget(sparkline, plot);
}

/// Draws the details of the selected member.
pub(super) fn details(frame: &mut Frame<'_>, area: Rect, model: &Model, now: Duration) {
    let (Some((cluster, _)), Some(member)) = (model.cluster(), model.selected()) else { return };
    let (sign, label, style) = role_style(model.role(&member.id));
    // The title would otherwise inherit the dim style of the border.
    let role = Span::styled(format!(" {sign} {label} "), style.not_dim());
    let block = pane(member.name()).title(Line::from(role).right_aligned());
    let inner = block.inner(area);
    frame.render_widget(block, area);
    let lines = match model.known(&member.id) {
        Some((LastStatus { status, .. }, true)) => match status.role {
            Role::Leader => leader(model, cluster, status),
            Role::Follower | Role::Candidate => follower(model, cluster, status, inner.width),
        },
        Some((_, false)) | None => silent(model, member, now),
    };
    frame.render_widget(Paragraph::new(lines).wrap(Wrap { trim: false }), inner);
}

fn follower(model: &Model, cluster: &Cluster, status: &Status, width: u16) -> Vec<Line<'static>> {
    let timer = status.election_timer.map_or("none".to_owned(), |timer| {
        let words = format!("{} of {} ms", timer.elapsed_ms, timer.limit_ms);
        let taken = u16::try_from(words.len()).unwrap_or(u16::MAX);
        let columns = width.saturating_sub(taken).saturating_sub(10).min(30);
        format!("{} {words}", bar(timer.elapsed_ms, timer.limit_ms, columns))
    });
    let leader = status.leader.as_deref().map_or("unknown", |id| cluster.name(id));
    let mut lines =
        vec![fact("timer", timer), log_indexes(status), fact("leader", leader.to_owned())];
    lines.extend(model.is_zoomed.then(|| numbers(status)));
    lines
}

/// Returns the detail lines of a leader, with the progress of each peer.
fn leader(model: &Model, cluster: &Cluster, status: &Status) -> Vec<Line<'static>> {
    let mut lines = vec![log_indexes(status)];
    lines.extend(model.is_zoomed.then(|| numbers(status)));
    lines.extend(status.peers.iter().map(|peer| {
        let behind = model.lag(&peer.id).map_or("?".to_owned(), |lag| lag.to_string());
        let heard = match peer.silent_ms {
            0..1000 => format!("{} ms", peer.silent_ms),
            more => age(Duration::from_millis(more)),
        };
        let text = format!("{}, {behind} behind, heard {heard} ago", peer.state);
        fact(cluster.name(&peer.id), text)
    }));
    lines
}

/// Returns a line with the term, commit index and applied index. It is shown while the member table
/// is hidden.
fn numbers(status: &Status) -> Line<'static> {
    let Status { term, commit_index, applied_index, .. } = status;
    fact("term", format!("{term}, committed {commit_index}, applied {applied_index}"))
}

fn silent(model: &Model, member: &Member, now: Duration) -> Vec<Line<'static>> {
    let cause = model.failure().or(member.error.as_deref()).unwrap_or("unknown cause");
    let mut lines = vec![Line::from(format!("Unreachable: {cause}"))];
    if let Some((known, _)) = model.known(&member.id) {
        let age = age(now.saturating_sub(known.at));
        lines.push(Line::from(format!("Last status, {age} ago:")).style(quiet()));
        lines.push(log_indexes(&known.status));
    }
    lines
}

fn log_indexes(status: &Status) -> Line<'static> {
    let Status { last_index, durable_index, snapshot_index, .. } = status;
    let text = format!("last {last_index}, durable {durable_index}, snapshot {snapshot_index}");
    fact("log", text)
}

fn fact(name: &str, text: String) -> Line<'static> {
    Line::from(vec![Span::styled(format!("{name:<8} "), quiet()), text.into()])
}

/// Draws the latest log entries of the selected member, newest last.
pub(super) fn log(frame: &mut Frame<'_>, area: Rect, model: &Model) {
    let Some(member) = model.selected() else { return };
    let block = pane(&format!("Latest log entries on {} (* = committed)", member.name()));
    let inner = block.inner(area);
    let entries = model.known(&member.id).map_or(&[][..], |(known, _)| &known.status.log[..]);
    let width = entries.last().map_or(1, |entry| entry.index.to_string().len());
    let hidden = entries.len().saturating_sub(inner.height.into());
    let lines: Vec<_> = entries[hidden..].iter().map(|entry| entry_line(entry, width)).collect();
    frame.render_widget(Paragraph::new(lines).block(block), area);
}

fn entry_line(entry: &Entry, width: usize) -> Line<'_> {
    let Entry { index, term, committed, entry: text } = entry;
    let star = if *committed { "*" } else { " " };
    let line = Line::from(vec![
        Span::from(format!("{star} ")).green().bold(),
        Span::from(format!("{index:>width$}  term {term}  ")),
        Span::from(text.as_str()),
    ]);
    if *committed { line } else { line.style(quiet()) }
}

/// Draws the events, newest first.
pub(super) fn events(frame: &mut Frame<'_>, area: Rect, model: &Model, now: Duration) {
    let line = |(at, text): (Duration, &str)| {
        let age = age(now.saturating_sub(at));
        Line::from(vec![Span::styled(format!("{age:>6} ago  "), quiet()), text.to_owned().into()])
    };
    let lines: Vec<_> = model.events().map(line).collect();
    let events = Paragraph::new(lines).wrap(Wrap { trim: false }).block(pane("Events"));
    frame.render_widget(events, area);
}
