//! The state and the messages of Figure 2. These tests read only the text of the page.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::{PLAIN, Page};

/// The passages of the page that [`Student`] follows.
const RULES: [&str; 7] = [
    "nextIndex = the leader's last index + 1, before its empty entry. matchIndex = 0.",
    "names its last entry with index ≤ prevLogIndex and term ≤ prevLogTerm.",
    "nextIndex = 1 + the index of the leader's last entry with index ≤ hintIndex and term ≤ \
     hintTerm, but at least matchIndex + 1.",
    "matchIndex rises to that of the reply, and nextIndex to at least matchIndex + 1.",
    "While pipelining, nextIndex = the last sent entry + 1.",
    "Once each sent entry has its reply, the leader sends its next entry, if it has one.",
    "While probing, sending changes nothing.",
];

/// The number of steps within which the repair must end.
const STEPS_MAX: usize = 300;

/// The script that reads a [`Screen`].
const READ_SCREEN: &str = "{
    const all = (node, selector) => [...node.querySelectorAll(selector)];
    const texts = (node, selector) => all(node, selector).map((found) => found.textContent);
    const rows = (table, read) => Object.fromEntries(
        all(document, `${table} tr`).slice(1).map((row) => [row.cells[0].textContent, read(row)]));

    const names = texts(document, '#variables [scope=col]').slice(1);
    const named = (row) => texts(row, 'td').map((text, position) => [names[position], text]);
    const fields = (item) => all(item, 'dl div').map((field) => texts(field, 'dt, dd'));
    ({
        variables: rows('#variables', (row) => Object.fromEntries(named(row))),
        logs: rows('#logs', (row) => texts(row, '.entry b').map((text) => Number(text.slice(1)))),
        markers: rows('#logs', (row) => texts(row, '.marker')),
        messages: all(document, '#flights li').map((item) => ({
            title: texts(item, 'b')[0],
            fields: Object.fromEntries(fields(item)),
        })),
    })
}";

/// The tables and the messages of the page. The tables have a row for each member's name.
#[derive(Debug, Deserialize)]
struct Screen {
    variables: BTreeMap<String, BTreeMap<String, String>>,
    /// The terms of the entries.
    logs: BTreeMap<String, Vec<usize>>,
    markers: BTreeMap<String, Vec<String>>,
    messages: Vec<Message>,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
struct Message {
    title: String,
    fields: BTreeMap<String, String>,
}

/// The variables of the leader n3 for the follower n2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Progress {
    next_index: usize,
    match_index: usize,
}

impl Message {
    fn number(&self, field: &str) -> usize {
        self.fields[field].parse().unwrap()
    }
}

impl Screen {
    fn read(page: &mut Page) -> Self {
        serde_json::from_value(page.browser.value(READ_SCREEN)).unwrap()
    }

    /// Returns the numbers in the table of variables, and checks that the markers agree with them.
    fn progress(&self) -> Progress {
        let number = |name: &str| {
            let cell = &self.variables["n2"][name];
            cell.split(' ').next().unwrap().parse().unwrap()
        };
        let next_index = number("nextIndex at n3");
        let match_index = number("matchIndex at n3");

        let index_of = |marker| {
            let position = self.markers["n2"].iter().position(|text| text == marker);
            position.map_or(0, |position| position + 1)
        };
        assert_eq!([index_of("▲next"), index_of("●match")], [next_index, match_index]);

        Progress { next_index, match_index }
    }

    /// Returns the message with this title, if the other screen does not have it.
    fn message_absent_from(&self, other: &Self, title: &str) -> Option<&Message> {
        let mut titled = self.messages.iter().filter(|message| message.title == title);
        titled.find(|message| !other.messages.contains(message))
    }
}

/// The predictions that follow from one screen and [`RULES`].
struct Student<'a>(&'a Screen);

impl Student<'_> {
    /// Returns the last index of a log that is at most `index`, and whose term is at most `term`.
    fn last_entry(&self, member: &str, index: usize, term: usize) -> usize {
        let terms = &self.0.logs[member];
        terms.iter().take(index).rposition(|own_term| *own_term <= term).unwrap() + 1
    }

    /// Predicts hintIndex and hintTerm, by rule 2.
    fn predict_hint(&self, request: &Message) -> [usize; 2] {
        let previous = request.number("prevLogIndex");
        let index = self.last_entry("n2", previous, request.number("prevLogTerm"));
        [index, self.0.logs["n2"][index - 1]]
    }

    /// Predicts the effect of a reply, by rules 3 to 5.
    fn predict_progress(&self, reply: &Message) -> Progress {
        let old = self.0.progress();
        if reply.fields["success"] == "false" {
            let agreed =
                self.last_entry("n3", reply.number("hintIndex†"), reply.number("hintTerm†"));
            return Progress { next_index: agreed.max(old.match_index) + 1, ..old };
        }

        let match_index = old.match_index.max(reply.number("matchIndex†"));
        let unsent = old.next_index.max(match_index + 1);
        let is_sent = unsent == match_index + 1 && unsent <= self.0.logs["n3"].len();
        Progress { next_index: if is_sent { unsent + 1 } else { unsent }, match_index }
    }
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_suffices_to_predict_each_next_index_of_a_repair() {
    const REQUEST: &str = "n3 → n2 AppendEntries";
    const REPLY: &str = "n2 → n3 AppendEntries reply";

    let mut page = Page::start(PLAIN, None);
    page.open("lesson=repair");
    let rules = page.browser.text("document.getElementById('next-rules').innerText");
    for rule in RULES {
        assert!(rules.contains(rule), "the page does not show {rule:?}");
    }

    // The third stage ends before the election of n3, and the fourth with it.
    page.click("#next");
    page.click("#next");
    let last_index = Screen::read(&mut page).logs["n3"].len();
    page.click("#next");
    let mut screen = Screen::read(&mut page);
    assert_eq!(screen.progress(), Progress { next_index: last_index + 1, match_index: 0 });

    let mut next_indexes = vec![screen.progress().next_index];
    let mut hints = Vec::new();
    for _ in 0..STEPS_MAX {
        if last_index < screen.progress().match_index {
            break;
        }

        page.click("#step");
        let next = Screen::read(&mut page);
        let student = Student(&screen);

        let new_reply = next.message_absent_from(&screen, REPLY);
        if let Some(rejection) = new_reply.filter(|reply| reply.fields["success"] == "false") {
            let request = screen.message_absent_from(&next, REQUEST).unwrap();
            let hint = ["hintIndex†", "hintTerm†"].map(|field| rejection.number(field));
            assert_eq!(student.predict_hint(request), hint);
            hints.push(hint);
        }

        if let Some(arrived) = screen.message_absent_from(&next, REPLY) {
            assert_eq!(student.predict_progress(arrived), next.progress(), "{screen:?}");
            next_indexes.push(next.progress().next_index);

            if arrived.fields["success"] == "false" {
                assert!(page.text("#latest").contains("receives a rejection"));
                assert!(page.text("#steps li").matches("can still reach n2").count() <= 1);
            }
        } else {
            assert_eq!(screen.progress(), next.progress(), "only a reply changes them");
        }

        screen = next;
    }

    assert_eq!(hints, [[5, 2], [2, 1]]);
    assert_eq!(next_indexes, [7, 5, 3, 5, 6, 7, 8, 8]);
    assert_eq!(screen.logs["n2"], screen.logs["n3"]);

    let steps = page.text("#steps li");
    for explanation in [
        "with hintIndex 5 and hintTerm 2",
        "nextIndex[n2] falls from 7 to 5 = 4 + 1",
        "nextIndex[n2] falls from 5 to 3 = 2 + 1",
        "matchIndex[n2] rises from 0 to 3, and nextIndex[n2] rises from 3 to 4",
        "nextIndex rises from 4 to 5 before any reply",
    ] {
        assert!(steps.contains(explanation), "{explanation:?} is not in {steps}");
    }
}

#[test]
#[ignore = "needs Chromium"]
fn an_election_shows_its_variables_its_messages_and_its_tally() {
    let mut page = Page::start(PLAIN, None);
    page.open("lesson=election");
    page.click("#next");
    assert_eq!(page.text("#tallies b"), "Pre-votes† for n2");

    page.click("#next");
    page.causes("#skip", "n2 requests votes");
    assert_eq!(page.text("#tallies b"), "Votes for n2 in term 2");
    assert_eq!(page.text("#tallies dt"), "granted\nrefused\noutstanding\nneeded");
    assert_eq!(page.text("#tallies dd"), "n2\n–\nn1 n3\n2");

    let screen = Screen::read(&mut page);
    let names = ["currentTerm", "votedFor", "commitIndex", "lastApplied"];
    assert_eq!(names.map(|name| &screen.variables["n2"][name]), ["2", "n2", "2", "2"]);

    let request = screen.messages.iter().find(|message| message.title == "n2 → n3 RequestVote");
    let names = ["term", "candidateId", "lastLogIndex", "lastLogTerm"];
    assert_eq!(names.map(|name| &request.unwrap().fields[name]), ["2", "n2", "2", "1"]);
}
