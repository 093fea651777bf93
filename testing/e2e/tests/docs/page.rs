//! Reads the steps of a test from a Markdown page.

use std::{fmt, mem, process};

use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag};

/// The start of a command in a `console` block.
pub(crate) const PROMPT: &str = "$ ";

/// The part of a page that is one test.
pub(crate) struct Page {
    pub(crate) setting: Setting,
    pub(crate) steps: Vec<Step>,
}

/// The processes that run before the first step.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Setting {
    Shell,
    Dev,
    Cluster,
    /// Private hosts without quorate, and an operator's machine that reaches them.
    Hosts,
    /// The state that other guides have left. Such a page runs only where a test follows it.
    Guide,
}

/// A block or a hidden command.
pub(crate) struct Step {
    /// The number of the first line of `text`.
    pub(crate) line: usize,
    /// The anchor of the last heading above the step.
    pub(crate) section: String,
    pub(crate) action: Action,
    pub(crate) text: String,
    pub(crate) rules: Rules,
}

/// The meaning of a step's text.
pub(crate) enum Action {
    /// Commands, each with its output.
    Console,
    /// One command that must succeed.
    Hidden,
    /// The content of the file with this name.
    Save(String),
    /// A diff for the file with this name.
    Edit(String),
    /// The section of a guide whose steps run here, as `PATH#ANCHOR`.
    Follow,
}

/// The comments that change how the commands of a step are checked.
#[derive(Clone, Copy, Default)]
pub(crate) struct Rules {
    pub(crate) is_repeated: bool,
    pub(crate) is_exact: bool,
    pub(crate) may_fail: bool,
}

/// A command and the output that the page shows for it.
pub(crate) struct Command {
    pub(crate) line: usize,
    pub(crate) text: String,
    pub(crate) expected: String,
    pub(crate) rules: Rules,
}

/// The reason why a page fails its test.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) line: usize,
    pub(crate) reason: String,
}

impl Failure {
    pub(crate) fn new(line: usize, reason: impl Into<String>) -> Self {
        Self { line, reason: reason.into() }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.line, self.reason)
    }
}

impl Page {
    /// Returns the tests of a page. Each begins at a comment `test`, and ends before the next one.
    pub(crate) fn parse(markdown: &str) -> Result<Vec<Self>, Failure> {
        let parts = parts(markdown);
        let runs = parts.chunk_by(|_, next| next.setting_name().is_none());
        runs.filter_map(|run| Some(Self::read(run[0].setting_name()?, run))).collect()
    }

    /// Reads one test. Its first part is the comment with the name of the setting.
    fn read(setting_name: &str, parts: &[Part]) -> Result<Self, Failure> {
        let start = parts[0].line;
        let setting = match setting_name {
            "shell" => Setting::Shell,
            "dev" => Setting::Dev,
            "cluster" => Setting::Cluster,
            "hosts" => Setting::Hosts,
            "guide" => Setting::Guide,
            _ => {
                let reason = "the setting is unknown; use shell, dev, cluster, hosts or guide";
                return Err(Failure::new(start, reason));
            }
        };

        let mut reader = StepReader::default();
        for part in &parts[1..] {
            if setting == Setting::Guide {
                reader.ensure_followable(part)?;
            }

            let Part { line, section, kind } = part;
            reader.section.clone_from(section);
            match kind {
                PartKind::Comment(text) => reader.on_comment(*line, text)?,
                PartKind::Block { language, text } => reader.on_block(line + 1, language, text),
                PartKind::Indented | PartKind::Prose => reader.ensure_no_pending()?,
            }
        }
        reader.ensure_no_pending()?;

        if reader.steps.is_empty() {
            return Err(Failure::new(
                start,
                "the page tests nothing; fence its commands as 'console'",
            ));
        }
        Ok(Self { setting, steps: reader.steps })
    }
}

impl Step {
    /// Splits a `console` block into its commands.
    pub(crate) fn commands(&self) -> Result<Vec<Command>, Failure> {
        let mut commands: Vec<Command> = Vec::new();
        let mut lines = self.text.lines().zip(self.line..);

        while let Some((first, line)) = lines.next() {
            let Some(start) = first.strip_prefix(PROMPT) else {
                let no_command = || Failure::new(line, "the block must begin with '$ '");
                commands.last_mut().ok_or_else(no_command)?.expected += &format!("{first}\n");
                continue;
            };

            let mut text = start.to_owned();
            while !is_complete(&text) {
                let no_end = || Failure::new(line, "bash finds no end of this command");
                let (next, _) = lines.next().ok_or_else(no_end)?;
                text += &format!("\n{next}");
            }
            commands.push(Command { line, text, expected: String::new(), rules: self.rules });
        }

        Ok(commands)
    }
}

/// Returns whether bash would run a command, instead of asking for another line.
fn is_complete(command: &str) -> bool {
    // An open here-document causes only a warning, so the exit status is not enough.
    let check = process::Command::new("bash").env("LC_ALL", "C").args(["-nc", command]).output();
    !command.ends_with('\\') && check.unwrap().stderr.is_empty()
}

struct Part {
    line: usize,
    section: String,
    kind: PartKind,
}

impl Part {
    /// Returns the argument of a comment `test`.
    fn setting_name(&self) -> Option<&str> {
        let PartKind::Comment(comment) = &self.kind else { return None };
        comment.strip_prefix("test:").map(str::trim)
    }
}

enum PartKind {
    Comment(String),
    Block { language: String, text: String },
    Indented,
    Prose,
}

/// Returns the comments, the fenced blocks and the prose of a page, in their order.
fn parts(markdown: &str) -> Vec<Part> {
    let line_ends: Vec<_> = markdown.match_indices('\n').map(|(offset, _)| offset).collect();
    let mut parts = Vec::new();
    let mut section = String::new();
    let mut events = Parser::new(markdown).into_offset_iter();

    while let Some((event, range)) = events.next() {
        if let Event::Start(Tag::Heading { .. }) = event {
            section = anchor(&markdown[range.clone()]);
        }

        let kind = if let Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(language))) = event {
            PartKind::Block { language: language.into_string(), text: content(&mut events) }
        } else if let Event::Start(Tag::CodeBlock(CodeBlockKind::Indented)) = event {
            PartKind::Indented
        } else if let Event::Start(Tag::HtmlBlock) = event {
            comment_or_prose(&content(&mut events))
        } else if let Event::InlineHtml(html) = event {
            comment_or_prose(&html)
        } else if let Event::Text(_) = event {
            PartKind::Prose
        } else {
            continue;
        };

        let line = line_ends.partition_point(|end| *end < range.start) + 1;
        parts.push(Part { line, section: section.clone(), kind });
    }

    parts
}

/// Returns the name by which a link refers to a heading.
fn anchor(heading: &str) -> String {
    let mut title = heading.to_lowercase();
    title.retain(|letter| letter.is_alphanumeric() || letter == ' ' || letter == '-');
    title.trim().replace(' ', "-")
}

/// Consumes the rest of a block, and returns its text.
fn content<'a, T>(events: impl Iterator<Item = (Event<'a>, T)>) -> String {
    let mut content = String::new();
    for (event, _) in events {
        let (Event::Text(text) | Event::Html(text)) = event else { break };
        content += &text;
    }
    content
}

fn comment_or_prose(html: &str) -> PartKind {
    let Some(rest) = html.trim().strip_prefix("<!--") else { return PartKind::Prose };
    PartKind::Comment(rest.trim_end_matches("-->").trim().to_owned())
}

#[derive(Default)]
struct StepReader {
    steps: Vec<Step>,
    section: String,
    pending: Pending,
}

/// The comments that apply to the next step.
#[derive(Default)]
struct Pending {
    /// The line of the last such comment.
    line: Option<usize>,
    rules: Rules,
    /// The use of a block that is a file, or a change to one.
    action: Option<Action>,
    is_untested: bool,
}

impl StepReader {
    fn on_comment(&mut self, line: usize, comment: &str) -> Result<(), Failure> {
        let (name, argument) = comment.split_once(':').unwrap_or((comment, ""));
        let argument = argument.trim().to_owned();

        // A comment with a capital letter is a note for the writers.
        if name.starts_with(char::is_uppercase) {
            return Ok(());
        }
        if argument.contains("-->") {
            return Err(Failure::new(line, "text follows the comment; give it its own line"));
        }

        match name {
            "run" | "follow" => {
                let action = if name == "run" { Action::Hidden } else { Action::Follow };
                self.push(line, action, argument);
                return Ok(());
            }
            "eventually" => self.pending.rules.is_repeated = true,
            "exact" => self.pending.rules.is_exact = true,
            "may fail" => self.pending.rules.may_fail = true,
            "file" if !argument.is_empty() => self.pending.action = Some(Action::Save(argument)),
            "edit" if !argument.is_empty() => self.pending.action = Some(Action::Edit(argument)),
            "untested" if !argument.is_empty() => self.pending.is_untested = true,
            _ => {
                let reason = format!("the comment '{comment}' is unknown; see testing/README.md");
                return Err(Failure::new(line, reason));
            }
        }

        self.pending.line = Some(line);
        Ok(())
    }

    fn on_block(&mut self, line: usize, language: &str, text: &str) {
        let is_console = language == "console" && !self.pending.is_untested;
        match self.pending.action.take() {
            Some(action) => self.push(line, action, text.to_owned()),
            None if is_console => self.push(line, Action::Console, text.to_owned()),
            None => self.pending = Pending::default(),
        }
    }

    fn push(&mut self, line: usize, action: Action, text: String) {
        let rules = mem::take(&mut self.pending).rules;
        self.steps.push(Step { line, section: self.section.clone(), action, text, rules });
    }

    /// Fails if a test of a guide would do more or less than its reader.
    fn ensure_followable(&self, part: &Part) -> Result<(), Failure> {
        let differs = match &part.kind {
            PartKind::Comment(text) => {
                ["run", "follow", "untested"].iter().any(|name| text.starts_with(name))
            }
            PartKind::Block { language, .. } => {
                language != "console" && self.pending.action.is_none()
            }
            PartKind::Indented => true,
            PartKind::Prose => false,
        };

        if differs {
            let reason = "a guide has no hidden step and no untested block; fence its commands as \
                          'console', and give other blocks the comment 'file' or 'edit'";
            return Err(Failure::new(part.line, reason));
        }
        Ok(())
    }

    fn ensure_no_pending(&self) -> Result<(), Failure> {
        let Some(line) = self.pending.line else { return Ok(()) };
        Err(Failure::new(line, "no fenced block follows this comment; move it directly before one"))
    }
}
