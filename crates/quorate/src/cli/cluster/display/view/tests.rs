use quorate_server::report::{BackupStatus, TopicWarning};
use ratatui::Terminal;
use ratatui::backend::TestBackend;

use super::*;
use crate::cli::cluster::display::model::Direction;
use crate::cli::cluster::display::model::tests::{
    HEALTHY, LEADER_DEAD, NEW_LEADER, cluster, model,
};

/// Renders the screen as text, without trailing spaces.
fn screen(model: &Model, columns: u16, rows: u16) -> String {
    let mut terminal = Terminal::new(TestBackend::new(columns, rows)).unwrap();
    terminal.draw(|frame| draw(frame, model, Duration::from_secs(5))).unwrap();

    let buffer = terminal.backend().buffer();
    let lines = buffer.content().chunks(columns.into());
    let text = |cells: &[ratatui::buffer::Cell]| {
        let line: String = cells.iter().map(ratatui::buffer::Cell::symbol).collect();
        line.trim_end().to_owned() + "\n"
    };
    lines.map(text).collect()
}

/// Asserts that the screen equals `expected`. Prints both in full if they differ.
#[track_caller]
fn shows(model: &Model, (columns, rows): (u16, u16), expected: &str) {
    let screen = screen(model, columns, rows);
    let expected = expected.strip_prefix('\n').unwrap();
    assert!(screen == expected, "the screen is:\n{screen}\nand not:\n{expected}");
}

#[test]
fn a_healthy_cluster_in_the_smallest_usual_terminal() {
    let samples = [100, 150, 250, 350].map(|commit| cluster(HEALTHY, 7, commit));
    shows(
        &model(&samples),
        (80, 24),
        r#"
 quorate   cluster cdf818194e3a8c32, seen by n1 (10.0.0.1:2379)
 ● Healthy: n2 leads in term 7. All 3 members respond.

┌ Members ─────────────────────────────────────────────────────────────────────┐
│  MEMBER   ROLE          TERM VOTE     COMMITTED    APPLIED  BEHIND TIMER     │
│▸ n1       ● Follower       7 n2             350        350       2 ██░░░░░░░░│
│  n2       ◆ Leader         7 n2             350        350       –           │
│  n3       ● Follower       7 n2             350        350       2 ██░░░░░░░░│
└ watchers 12, slowest 6 behind; leases 5 ─────────────────────────────────────┘
┌ Throughput ────────────────────┐┌ n1 ──────────────────────────── ● Follower ┐
│200 entries/s, peak 200         ││timer    █████░░░░░░░░░░░░░░░ 335 of 1340 ms│
│                              ▂█││log      last 352, durable 352, snapshot 50 │
│                              ██││leader   n2                                 │
│                              ██││                                            │
└────────────────────────────────┘└────────────────────────────────────────────┘
┌ Latest log entries on n1 (* = committed) ────────────────────────────────────┐
│* 347  term 7  put "k347"                                                     │
│* 348  term 7  put "k348"                                                     │
│* 349  term 7  put "k349"                                                     │
│* 350  term 7  put "k350"                                                     │
│  351  term 7  put "k351"                                                     │
│  352  term 7  put "k352"                                                     │
└──────────────────────────────────────────────────────────────────────────────┘
 q  quit   ↑ ↓  member   Enter  only this member   p  pause
"#,
    );
}

#[test]
fn a_dead_leader_before_the_next_is_elected() {
    let mut model = model(&[cluster(HEALTHY, 7, 100), cluster(LEADER_DEAD, 8, 100)]);
    model.select(Direction::Down);
    shows(
        &model,
        (80, 24),
        r#"
 quorate   cluster cdf818194e3a8c32, seen by n1 (10.0.0.1:2379)
 ✕ No leader: n2 does not respond. An election is in progress.
   4 s ago: n2 stopped responding
┌ Members ─────────────────────────────────────────────────────────────────────┐
│  MEMBER   ROLE          TERM VOTE     COMMITTED    APPLIED  BEHIND TIMER     │
│  n1       ● Follower       8 –              100        100       – ██░░░░░░░░│
│▸ n2       ✕ Down           7 n2             100        100       –           │
│  n3       ▲ Candidate      8 –              100        100       – ██░░░░░░░░│
└ watchers 8, slowest 6 behind; leases 5 ──────────────────────────────────────┘
┌ Throughput ────────────────────┐┌ n2 ──────────────────────────────── ✕ Down ┐
│no data yet                     ││Unreachable: connection refused             │
│                                ││Last status, 5 s ago:                       │
│                                ││log      last 102, durable 102, snapshot 50 │
│                                ││                                            │
└────────────────────────────────┘└────────────────────────────────────────────┘
┌ Latest log entries on n2 (* = committed) ────────────────────────────────────┐
│*  97  term 7  put "k97"                                                      │
│*  98  term 7  put "k98"                                                      │
│*  99  term 7  put "k99"                                                      │
│* 100  term 7  put "k100"                                                     │
│  101  term 7  put "k101"                                                     │
│  102  term 7  put "k102"                                                     │
└──────────────────────────────────────────────────────────────────────────────┘
 q  quit   ↑ ↓  member   Enter  only this member   p  pause
"#,
    );
}

#[test]
fn a_new_leader_in_the_single_member_view() {
    let mut model = model(&[
        cluster(HEALTHY, 7, 100),
        cluster(LEADER_DEAD, 8, 100),
        cluster(NEW_LEADER, 8, 103),
    ]);
    model.select(Direction::Up);
    model.is_zoomed = true;
    model.is_paused = true;
    shows(
        &model,
        (100, 24),
        r#"
 quorate   cluster cdf818194e3a8c32, seen by n1 (10.0.0.1:2379)                             paused
 ▲ Degraded: n3 leads in term 8. n2 does not respond.
   4 s ago: n3 was elected in term 8, after less than 1.0 s without a leader
┌ Throughput ────────────────────────────┐┌ n3 ────────────────────────────────────────── ◆ Leader ┐
│3 entries/s, peak 3                     ││log      last 105, durable 105, snapshot 50             │
│                                       █││term     8, committed 103, applied 103                  │
│                                       █││n1       replicate, 2 behind, heard 20 ms ago           │
│                                       █││n2       replicate, 15 behind, heard 20 ms ago          │
└────────────────────────────────────────┘└────────────────────────────────────────────────────────┘
┌ Latest log entries on n3 (* = committed) ──────┐┌ Events ────────────────────────────────────────┐
│*  96  term 8  put "k96"                        ││   4 s ago  n3 was elected in term 8, after less│
│*  97  term 8  put "k97"                        ││than 1.0 s without a leader                     │
│*  98  term 8  put "k98"                        ││   4 s ago  n2 stopped responding               │
│*  99  term 8  put "k99"                        ││                                                │
│* 100  term 8  put "k100"                       ││                                                │
│* 101  term 8  put "k101"                       ││                                                │
│* 102  term 8  put "k102"                       ││                                                │
│* 103  term 8  put "k103"                       ││                                                │
│  104  term 8  put "k104"                       ││                                                │
│  105  term 8  put "k105"                       ││                                                │
│                                                ││                                                │
│                                                ││                                                │
└────────────────────────────────────────────────┘└────────────────────────────────────────────────┘
 q  quit   ↑ ↓  member   Enter  whole cluster   p  resume
"#,
    );
}

#[test]
fn the_leader_describes_a_pending_upgrade() {
    let mut sample = cluster(HEALTHY, 7, 100);
    for member in &mut sample.members {
        member.status.as_mut().unwrap().upgrade =
            Some(format!("It waits, says {}.", member.name()));
    }

    let screen = screen(&model(&[sample]), 80, 24);
    assert!(screen.contains("\n   It waits, says n2.\n\n"), "{screen}");
}

#[test]
fn the_banner_says_that_writes_fail_only_if_the_leader_rejects_them() {
    let mut sample = cluster(HEALTHY, 7, 100);
    let head = |sample: &_| screen(&model(std::slice::from_ref(sample)), 80, 24);

    sample.members[0].status.as_mut().unwrap().rejects_writes = true;
    assert!(!head(&sample).contains("Writes fail"), "{}", head(&sample));

    sample.members[1].status.as_mut().unwrap().rejects_writes = true;
    assert!(head(&sample).contains("✕ Writes fail: n2 leads"), "{}", head(&sample));
}

#[test]
fn problems_replace_the_word_healthy() {
    let warning = |text: &&str| TopicWarning {
        topic: "t".into(),
        kind: "quota".into(),
        text: (*text).into(),
    };
    let screen_with = |problems: &[&str]| {
        let mut sample = cluster(HEALTHY, 7, 100);
        for status in sample.members.iter_mut().filter_map(|member| member.status.as_mut()) {
            status.topic_warnings = problems.iter().map(warning).collect();
        }
        screen(&model(&[sample]), 80, 24)
    };

    let one = screen_with(&["A."]);
    let expected = "▲ Degraded: n2 leads in term 7. All 3 members respond.\n   A.\n\n";
    assert!(one.contains(expected), "{one}");

    let five = screen_with(&["A.", "B.", "C.", "D.", "E."]);
    assert!(five.contains("   C.\n   2 more problems"), "{five}");
}

#[test]
fn before_the_first_answer_and_without_any() {
    let mut model = Model::default();
    assert!(screen(&model, 80, 24).contains("connecting…"));

    model.record(Duration::from_secs(1), Err("127.0.0.1:2379: Connection refused".to_owned()));
    let screen = screen(&model, 80, 24);
    assert!(screen.contains("No member answers: 127.0.0.1:2379: Connection refused"), "{screen}");
}

/// Drawing stays within the terminal at every size.
#[test]
fn every_size_can_be_drawn() {
    let mut model = model(&[cluster(HEALTHY, 7, 100), cluster(LEADER_DEAD, 8, 100)]);
    for columns in [1, 20, 59, 60, 61, 80, 99, 100, 300] {
        for rows in [1, 15, 16, 17, 24, 80] {
            model.is_zoomed = !model.is_zoomed;
            let screen = screen(&model, columns, rows);
            let is_small = columns < WIDTH_MIN || rows < HEIGHT_MIN;
            assert_eq!(screen.contains(" quit"), !is_small, "{columns} x {rows}:\n{screen}");
        }
    }
}

#[test]
fn bars_are_full_at_the_end_and_never_longer() {
    assert_eq!(bar(0, 100, 4), "░░░░");
    assert_eq!(bar(49, 100, 4), "█░░░");
    assert_eq!(bar(100, 100, 4), "████");
    assert_eq!(bar(900, 100, 4), "████");
    assert_eq!(bar(1, 0, 4), "░░░░");
}

#[test]
fn a_learner_has_the_same_label_in_the_table_and_in_the_details() {
    let mut sample = cluster(HEALTHY, 7, 100);
    sample.members[0].is_learner = true;

    let screen = screen(&model(&[sample]), 80, 24);
    assert_eq!(screen.matches("● Learner").count(), 2, "{screen}");
}

#[test]
fn the_banner_repeats_no_sentence() {
    let mut samples =
        [cluster(HEALTHY, 7, 100), cluster(LEADER_DEAD, 8, 100), cluster(NEW_LEADER, 8, 103)];
    for member in samples.iter_mut().flat_map(|sample| &mut sample.members) {
        let Some(status) = &mut member.status else { continue };
        status.name.clone_from(&member.name);
        status.backup = Some(BackupStatus { problems: vec!["late".into()], ..Default::default() });
    }

    for count in 1..=samples.len() {
        let screen = screen(&model(&samples[..count]), 200, 24);
        let (banner, _) = screen.split_once('┌').unwrap();

        let sentences = banner.split(['.', ':', '\n']).map(str::trim);
        for sentence in sentences.filter(|sentence| sentence.contains(' ')) {
            assert_eq!(banner.matches(sentence).count(), 1, "{banner}");
        }
    }
}

#[test]
fn the_table_shows_whether_the_leader_uses_a_lease() {
    for (millis, text) in [(0, " leader leases off ┐"), (800, " leader leases on (800 ms) ┐")] {
        let mut sample = cluster(HEALTHY, 7, 100);
        sample.members[1].status.as_mut().unwrap().leader_lease_ms = Some(millis);

        let screen = screen(&model(&[sample]), 80, 24);
        assert!(screen.contains(text), "{screen}");
    }
}
