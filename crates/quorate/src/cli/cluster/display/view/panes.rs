//! The panes below the table: throughput, member details, log entries and events.

use std::time::Duration;

use quorate_server::report::{ClusterStatus, Entry, Member, Peer, Role, Status, Timer};
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Stylize;
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Sparkline, Wrap};

use super::{Badge, age, bar, pane, quiet};
use crate::cli::cluster::display::model::{Event, Model};

/// The bounds on the height of the throughput and details panes, including their borders.
const HEIGHT_MIN: u16 = 6;
const HEIGHT_MAX: u16 = 9;

/// The columns of the timer's line that its name and the gaps take.
const TIMER_LABEL_WIDTH: u16 = 10;

/// The maximum width of the timer's bar.
const TIMER_BAR_WIDTH_MAX: u16 = 30;

/// Returns the height of the throughput and details panes. The details of a leader need one line
/// per peer, plus one line for its log indexes.
pub(super) fn height(members: u16) -> u16 {
    members.saturating_add(2).clamp(HEIGHT_MIN, HEIGHT_MAX)
}

/// Draws the number of entries that the cluster commits per second.
pub(super) fn throughput(frame: &mut Frame<'_>, area: Rect, model: &Model) {
    let block = pane("Throughput");
    let inner = block.inner(area);
    frame.render_widget(block, area);

    let rows = [Constraint::Length(1), Constraint::Fill(1)];
    let [caption, plot] = Layout::vertical(rows).areas(inner);

    // The newest rate is at the right edge, so a short history is padded on the left.
    let columns = usize::from(plot.width);
    let mut rates: Vec<Option<u64>> = model.rates().rev().take(columns).collect();
    rates.resize(columns, None);
    rates.reverse();

    let peak = rates.iter().flatten().max().copied().unwrap_or(0);
    let text = match model.rates().next_back().flatten() {
        Some(latest) => format!("{latest} entries/s, peak {peak}"),
        None => "no data yet".to_owned(),
    };
    frame.render_widget(Paragraph::new(text.bold()), caption);

    let sparkline = Sparkline::default().data(rates).max(peak.max(1)).cyan();
    frame.render_widget(sparkline, plot);
}

/// Draws the details of the selected member.
pub(super) fn details(frame: &mut Frame<'_>, area: Rect, model: &Model, now: Duration) {
    let Some(cluster) = model.cluster() else { return };
    let Some(member) = model.selected() else { return };

    // The title would otherwise inherit the dim style of the border.
    let Badge { sign, label, style } = Badge::of_member(member, model.role(&member.id));
    let role = Span::styled(format!(" {sign} {label} "), style.not_dim());

    let block = pane(member.name()).title(Line::from(role).right_aligned());
    let inner = block.inner(area);
    frame.render_widget(block, area);

    let lines = match model.current_status(&member.id) {
        Some(status) => match status.role {
            Role::Leader => leader_lines(model, cluster, status),
            Role::Follower | Role::Candidate => follower_lines(model, cluster, status, inner.width),
        },
        None => silent_lines(model, member, now),
    };
    frame.render_widget(Paragraph::new(lines).wrap(Wrap { trim: false }), inner);
}

/// Returns the detail lines of a follower or a candidate, for a pane of this inner width.
fn follower_lines(
    model: &Model,
    cluster: &ClusterStatus,
    status: &Status,
    width: u16,
) -> Vec<Line<'static>> {
    let timer = match status.election_timer {
        Some(timer) => timer_text(timer, width),
        None => "none".to_owned(),
    };
    let leader = status.leader.as_deref().map_or("unknown", |id| cluster.name(id));

    let mut lines =
        vec![fact("timer", timer), log_indexes(status), fact("leader", leader.to_owned())];
    if model.is_zoomed {
        lines.push(term_and_indexes(status));
    }

    lines
}

/// Formats the election timer as a bar and its numbers. The bar shrinks to fit into `width`.
fn timer_text(timer: Timer, width: u16) -> String {
    let numbers = format!("{} of {} ms", timer.elapsed_ms, timer.limit_ms);
    let numbers_width = u16::try_from(numbers.len()).unwrap_or(u16::MAX);

    let free_width = width.saturating_sub(numbers_width).saturating_sub(TIMER_LABEL_WIDTH);
    let bar = bar(timer.elapsed_ms, timer.limit_ms, free_width.min(TIMER_BAR_WIDTH_MAX));
    format!("{bar} {numbers}")
}

/// Returns the detail lines of a leader, with the progress of each peer.
fn leader_lines(model: &Model, cluster: &ClusterStatus, status: &Status) -> Vec<Line<'static>> {
    let mut lines = vec![log_indexes(status)];
    if model.is_zoomed {
        lines.push(term_and_indexes(status));
    }

    lines.extend(status.peers.iter().map(|peer| peer_line(model, cluster, peer)));
    lines
}

/// Returns a line with the leader's view of one peer.
fn peer_line(model: &Model, cluster: &ClusterStatus, peer: &Peer) -> Line<'static> {
    let behind = match model.lag(&peer.id) {
        Some(lag) => lag.to_string(),
        None => "?".to_owned(),
    };
    let silence = match peer.silent_ms {
        millis @ 0..1000 => format!("{millis} ms"),
        millis => age(Duration::from_millis(millis)),
    };

    let text = format!("{}, {behind} behind, heard {silence} ago", peer.state);
    fact(cluster.name(&peer.id), text)
}

/// Returns a line with the term, commit index and applied index. It is shown while the member table
/// is hidden.
fn term_and_indexes(status: &Status) -> Line<'static> {
    let Status { term, commit_index, applied_index, .. } = status;
    fact("term", format!("{term}, committed {commit_index}, applied {applied_index}"))
}

/// Returns the detail lines of a member that does not respond: the cause, and its last status.
fn silent_lines(model: &Model, member: &Member, now: Duration) -> Vec<Line<'static>> {
    // If the whole poll has failed, the member's own error is from an older sample.
    let cause = model.failure().or(member.error.as_deref()).unwrap_or("unknown cause");
    let mut lines = vec![Line::from(format!("Unreachable: {cause}"))];

    if let Some(last) = model.last_status(&member.id) {
        let age = age(now.saturating_sub(last.at));
        lines.push(Line::from(format!("Last status, {age} ago:")).style(quiet()));
        lines.push(log_indexes(&last.status));
    }

    lines
}

fn log_indexes(status: &Status) -> Line<'static> {
    let Status { last_index, durable_index, snapshot_index, .. } = status;
    let text = format!("last {last_index}, durable {durable_index}, snapshot {snapshot_index}");
    fact("log", text)
}

/// Returns a line with a dim name, followed by its text.
fn fact(name: &str, text: String) -> Line<'static> {
    Line::from(vec![Span::styled(format!("{name:<8} "), quiet()), text.into()])
}

/// Draws the latest log entries of the selected member, newest last.
pub(super) fn log(frame: &mut Frame<'_>, area: Rect, model: &Model) {
    let Some(member) = model.selected() else { return };
    let block = pane(&format!("Latest log entries on {} (* = committed)", member.name()));

    let entries: &[Entry] = match model.last_status(&member.id) {
        Some(last) => &last.status.log,
        None => &[],
    };

    // If the pane is too short, the oldest entries are left out.
    let hidden = entries.len().saturating_sub(block.inner(area).height.into());
    let index_width = entries.last().map_or(1, |entry| entry.index.to_string().len());
    let lines: Vec<_> =
        entries[hidden..].iter().map(|entry| entry_line(entry, index_width)).collect();

    frame.render_widget(Paragraph::new(lines).block(block), area);
}

/// Returns the line of a log entry. An entry that is not committed is dim, and has no star.
fn entry_line(entry: &Entry, index_width: usize) -> Line<'_> {
    let Entry { index, term, committed, entry: text } = entry;
    let star = if *committed { "*" } else { " " };

    let line = Line::from(vec![
        Span::from(format!("{star} ")).green().bold(),
        Span::from(format!("{index:>index_width$}  term {term}  ")),
        Span::from(text.as_str()),
    ]);
    if *committed { line } else { line.style(quiet()) }
}

/// Draws the events, newest first.
pub(super) fn events(frame: &mut Frame<'_>, area: Rect, model: &Model, now: Duration) {
    let lines: Vec<_> = model.events().map(|event| event_line(event, now)).collect();
    let events = Paragraph::new(lines).wrap(Wrap { trim: false }).block(pane("Events"));
    frame.render_widget(events, area);
}

fn event_line(event: &Event, now: Duration) -> Line<'_> {
    let age = age(now.saturating_sub(event.at));
    let prefix = Span::styled(format!("{age:>6} ago  "), quiet());
    Line::from(vec![prefix, Span::from(event.text.as_str())])
}
