//! Runs the steps of a page, and checks the result of each command.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use std::{fs, thread};

use quorate_harness::process::WAIT_MAX;
use regex_lite::Regex;

use crate::addresses::Addresses;
use crate::matcher::Pattern;
use crate::page::{Action, Command, Failure, Page, Rules, Setting, Step};
use crate::shell::{Outcome, Shell};
use crate::{guides, tools};

/// The pause before a check is repeated.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const ENDPOINTS: &str = "127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379";

/// The script of [`Setting::Dev`].
const START_DEV: &str = r#"
quorate dev &>"$PAGE_ROOT/dev.log" &
until grep -qs 'ready after' "$PAGE_ROOT/dev.log"; do kill -0 $! || return; sleep 0.05; done
disown
"#;

/// The script of [`Setting::Cluster`]. The founders wait for each other, so they start together.
const START_CLUSTER: &str = r#"
printf '[[member]]\nname = "%s"\nclient = "%s"\npeer = "%s"\ndata-dir = "%s"\n\n' >cluster.toml \
    n1 127.0.0.1:2379 127.0.0.1:2380 data/n1 \
    n2 127.0.0.1:22379 127.0.0.1:22380 data/n2 \
    n3 127.0.0.1:32379 127.0.0.1:32380 data/n3
printf '%s\n' n1 n2 n3 | xargs -P 3 -I HOST ssh HOST systemctl start quorate
"#;

/// The end of a command that runs in the background.
static BACKGROUND: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\s&(\s+#.*)?$").unwrap());

/// A word with which an output explains a failure.
static ERROR: LazyLock<Regex> =
    LazyLock::new(|| Regex::new("(?i)error|fail|degraded|unavailable").unwrap());

/// Runs a page until its first failure.
pub(crate) fn run(page: &Page) -> Result<(), Failure> {
    run_with_timeout(page, WAIT_MAX)
}

/// Like [`run`], with another limit for the repetitions of a check.
pub(crate) fn run_with_timeout(page: &Page, timeout: Duration) -> Result<(), Failure> {
    let mut runner = Runner::new(page, timeout);
    runner.start(page.setting)?;

    for step in &page.steps {
        runner.run_step(step)?;
    }
    runner.check_background()
}

struct Runner {
    shell: Shell,
    /// `None` in a private network, where a page keeps its own addresses.
    addresses: Option<Addresses>,
    /// The longest time for which a check is repeated.
    timeout: Duration,
    /// The commands that end in `&`. Their output may depend on later commands.
    background: Vec<(Command, Outcome)>,
}

impl Runner {
    fn new(page: &Page, timeout: Duration) -> Self {
        let endpoints = match page.setting {
            Setting::Shell => "127.0.0.1:2379",
            Setting::Dev | Setting::Cluster => ENDPOINTS,
            Setting::Hosts | Setting::Guide => {
                let shell = Shell::start(|bash, _| tools::provide_hosts(bash));
                return Self { shell, addresses: None, timeout, background: Vec::new() };
            }
        };
        let addresses = Addresses::reserve(page.setting != Setting::Dev);

        let shell = Shell::start(|bash, links| {
            tools::provide(page, bash, links);
            bash.env("QUORATE_ENDPOINTS", addresses.replace(endpoints));
            bash.env("PAGE_CLIENT_PORTS", addresses.replace("2379,22379,32379,42379,52379"));
        });
        Self { shell, addresses: Some(addresses), timeout, background: Vec::new() }
    }

    fn start(&mut self, setting: Setting) -> Result<(), Failure> {
        match setting {
            Setting::Shell | Setting::Hosts | Setting::Guide => Ok(()),
            Setting::Dev => self.run_hidden(1, START_DEV, Rules::default()),
            Setting::Cluster => self.run_hidden(1, START_CLUSTER, Rules::default()),
        }
    }

    fn run_step(&mut self, step: &Step) -> Result<(), Failure> {
        match &step.action {
            Action::Console => self.run_console(step),
            Action::Hidden => self.run_hidden(step.line, &step.text, step.rules),
            Action::Save(name) => self.save(step, name),
            Action::Edit(name) => self.edit(step, name),
            Action::Follow => self.follow(step),
        }
    }

    /// Runs the section of a guide, and reports a failure with its line in that guide.
    fn follow(&mut self, step: &Step) -> Result<(), Failure> {
        let (path, section) = step.text.split_once('#').unwrap_or((&step.text, ""));
        let in_guide = |failure| Failure::new(step.line, format!("{path}:{failure}"));

        for step in guides::steps(path, section).map_err(in_guide)? {
            self.run_step(&step).map_err(in_guide)?;
        }
        Ok(())
    }

    fn run_console(&mut self, step: &Step) -> Result<(), Failure> {
        let mut commands = step.commands()?.into_iter().peekable();
        while let Some(mut command) = commands.next() {
            // The test already has the program, and the directory of a page has no sources.
            if command.text.starts_with("cargo ") {
                continue;
            }

            // If the page prints the exit status, that output checks it.
            command.rules.may_fail |= commands.peek().is_some_and(|next| next.text.contains("$?"));
            self.run_command(command)?;
        }
        Ok(())
    }

    fn run_hidden(&mut self, line: usize, text: &str, rules: Rules) -> Result<(), Failure> {
        self.run_command(Command { line, text: text.to_owned(), expected: String::new(), rules })
    }

    fn save(&self, step: &Step, name: &str) -> Result<(), Failure> {
        let path = self.path(step, name)?;
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, self.localise(&step.text)).unwrap();
        Ok(())
    }

    /// Applies a diff, whose old lines must occur once. A diff without old lines appends.
    fn edit(&self, step: &Step, name: &str) -> Result<(), Failure> {
        let path = self.path(step, name)?;
        let text = fs::read_to_string(&path).unwrap_or_default();

        let diff = self.localise(&step.text);
        let side = |other_mark: char| -> String {
            let lines = diff.lines().filter(|line| !line.starts_with(other_mark));
            lines.flat_map(|line| [line.get(1..).unwrap_or_default(), "\n"]).collect()
        };
        let old = side('+');
        let new = side('-');

        let edited = if old.is_empty() {
            text + &new
        } else if text.matches(&old).count() == 1 {
            text.replace(&old, &new)
        } else {
            return Err(Failure::new(step.line, format!("the diff does not fit {name}:\n{text}")));
        };
        fs::write(path, edited).unwrap();
        Ok(())
    }

    /// Returns the path of a file in the page's directory.
    fn path(&self, step: &Step, name: &str) -> Result<PathBuf, Failure> {
        if name.starts_with('/') || name.contains("..") {
            return Err(Failure::new(step.line, format!("{name} is outside the page's directory")));
        }
        Ok(self.shell.directory().join(name))
    }

    /// Replaces the addresses in a text of the page with those of this run.
    fn localise(&self, text: &str) -> String {
        self.addresses.as_ref().map_or_else(|| text.to_owned(), |own| own.replace(text))
    }

    fn run_command(&mut self, mut command: Command) -> Result<(), Failure> {
        command.text = self.localise(&command.text);
        command.expected = self.localise(&command.expected);

        if BACKGROUND.is_match(&command.text) {
            let outcome = self.shell.run(&command.text);
            self.background.push((command, outcome));
            return Ok(());
        }

        let deadline = Instant::now() + self.timeout;
        loop {
            let outcome = self.shell.run(&command.text);
            let Some(problem) = find_problem(&command, &outcome) else { return Ok(()) };

            let can_repeat = command.rules.is_repeated && outcome.status.is_some();
            if !can_repeat || deadline < Instant::now() {
                return Err(self.failure(&command, &outcome, &problem));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until the output of each background command begins as the page shows it.
    fn check_background(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + self.timeout;
        for (command, outcome) in &self.background {
            let pattern = Pattern::new(&format!("{}...", command.expected), command.rules.is_exact);

            while !pattern.matches(&outcome.output()) {
                if deadline < Instant::now() {
                    return Err(self.failure(command, outcome, "the output differs"));
                }
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    fn failure(&self, command: &Command, outcome: &Outcome, problem: &str) -> Failure {
        let Command { line, text, expected, .. } = command;
        let actual = outcome.output();
        let mut reason =
            format!("{problem}\n$ {text}\n--- expected\n{expected}--- actual\n{actual}\n");

        for (command, outcome) in &self.background {
            let output = outcome.output();
            let last_line = output.lines().last().unwrap_or_default();
            reason += &format!("--- the last output of line {}\n{last_line}\n", command.line);
        }
        Failure::new(*line, reason + &self.shell.log_tails())
    }
}

/// Returns the way in which a command contradicts the page, if any.
fn find_problem(command: &Command, outcome: &Outcome) -> Option<String> {
    let Some(status) = outcome.status else {
        return Some(format!("the command has ended the shell, or still runs after {WAIT_MAX:?}"));
    };

    let pattern = Pattern::new(&command.expected, command.rules.is_exact);
    if !pattern.matches(&outcome.output()) {
        return Some("the output differs".to_owned());
    }

    // Skipped lines must not hide an error from the reader.
    let shows_failure = pattern.is_whole() || ERROR.is_match(&command.expected);
    if status != 0 && !shows_failure && !command.rules.may_fail {
        return Some(format!("the exit status is {status}, but the page shows no error"));
    }
    None
}
