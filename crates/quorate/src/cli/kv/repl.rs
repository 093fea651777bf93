//! `repl`: runs lines of the same command language as `POST /executeCommand`.

use std::io::{self, IsTerminal};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate_client::{
    Client, Code, DeleteOptions, Error, IncrementOptions, PutOptions, RangeOptions, TopicOptions,
};
use quorate_command::{Command, Outcome, Target, Verb, execute};
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::DefaultHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Context, Editor, Helper};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use crate::cli::failure::Failure;
use crate::cli::input;
use crate::cli::output::write;
use crate::cli::session::Session;
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate repl                            type HELP for help, QUIT or Ctrl-D to exit
  echo 'SET x 1' | quorate repl           prints OK
  quorate repl < commands                 one command per line; skips empty lines and # comments

Tab completes commands, keys and topics. The arrow keys recall earlier lines.
Quote arguments that contain spaces: SET greeting 'hello world'. JSON needs no quotes:
SET point {\"y\": 7}. If a command fails, the error is printed and the next command runs. A script
exits with status 0 only if all its commands succeed.";

const PROMPT: &str = "quorate> ";

/// The number of keys that Tab lists.
const COMPLETIONS_MAX: i64 = 90;

/// Run commands line by line: SET, GET, DEL, INCR, CREATE, APPEND, POP, HELP
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Repl {}

impl Repl {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let is_interactive = io::stdin().is_terminal();
        let mut input = Input::new(&session.client)?;

        let mut failures = 0_u64;
        while let Some(line) = input.next_line().await? {
            match classify(&line) {
                LineKind::Blank => continue,
                LineKind::Quit => break,
                LineKind::Command => {}
            }

            if let Err(failure) = run_line(&line, session).await {
                failures += 1;
                if is_interactive {
                    note(&format!("Error: {failure}"));
                } else {
                    note(&format!("Error: line {}: {failure}", input.line_number));
                }
            }
        }

        // An interactive user has already seen each error.
        if is_interactive {
            return Ok(());
        }

        match failures {
            0 => Ok(()),
            1 => Err(Failure::new("one command failed")),
            _ => Err(Failure::new(format!("{failures} commands failed"))),
        }
    }
}

/// The lines of standard input.
struct Input {
    /// The editor, if both standard input and standard output are terminals.
    editor: Option<LineEditor>,
    /// The number of the latest line. The first line has number 1.
    line_number: u64,
}

impl Input {
    fn new(client: &Client) -> Result<Self, Failure> {
        if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
            return Ok(Self { editor: None, line_number: 0 });
        }

        let editor = new_editor(client)
            .map_err(|error| Failure::new(format!("cannot use the terminal: {error}")))?;
        Ok(Self { editor: Some(editor), line_number: 0 })
    }

    /// Returns the next line, or `None` at the end of the input.
    async fn next_line(&mut self) -> Result<Option<String>, Failure> {
        self.line_number += 1;
        let number = self.line_number;

        // Read on a separate thread, so that the connections are polled while waiting for input.
        // That thread must own the editor, and returns it with the line.
        let mut editor = self.editor.take();
        let read = spawn_blocking(move || {
            let line = read_line(editor.as_mut());
            (line, editor)
        });
        let (line, editor) = read.await.map_err(Failure::new)?;
        self.editor = editor;

        line.map_err(|error| Failure::new(format!("cannot read line {number}: {error}")))
    }
}

type LineEditor = Editor<Names, DefaultHistory>;

/// Returns an editor whose history stays in memory, because commands may contain secrets.
fn new_editor(client: &Client) -> Result<LineEditor, ReadlineError> {
    let config = Config::builder()
        .auto_add_history(true)
        .completion_type(CompletionType::List)
        // Each pasted line must be a command of its own.
        .bracketed_paste(false)
        .build();

    let mut editor = Editor::with_config(config)?;
    editor.set_helper(Some(Names { client: client.clone(), runtime: Handle::current() }));
    Ok(editor)
}

/// Returns the next line, or `None` at the end of the input. Ctrl-C discards the typed text.
fn read_line(editor: Option<&mut LineEditor>) -> Result<Option<String>, ReadlineError> {
    let Some(editor) = editor else { return Ok(input::line()?) };

    match editor.readline(PROMPT) {
        Ok(line) => Ok(Some(line)),
        Err(ReadlineError::Eof) => Ok(None),
        Err(ReadlineError::Interrupted) => Ok(Some(String::new())),
        Err(error) => Err(error),
    }
}

/// The completion of commands, keys and topics. It runs on the thread that reads the line.
struct Names {
    client: Client,
    runtime: Handle,
}

impl Names {
    /// Returns the words that may follow `before`. It may omit those that lack the `prefix`.
    async fn find(&self, before: &str, prefix: &str) -> Result<Vec<String>, Error> {
        let before = before.trim();
        match Verb::named(before) {
            // Only the verb and its first argument are completed.
            None if !before.is_empty() => Ok(Vec::new()),
            None | Some(Verb::Help) => Ok(verb_names(prefix)),
            Some(Verb::Set | Verb::Get | Verb::Del | Verb::Incr) => self.find_keys(prefix).await,
            Some(Verb::Create | Verb::Append | Verb::Pop) => {
                let topics = self.client.list_topics().await?.topics;
                Ok(topics.into_iter().map(|topic| topic.name).collect())
            }
        }
    }

    /// Returns the first keys with this prefix, without those that are not UTF-8.
    async fn find_keys(&self, prefix: &str) -> Result<Vec<String>, Error> {
        let options = RangeOptions::new().prefix().keys_only().limit(COMPLETIONS_MAX);
        let found = self.client.get(prefix.to_owned(), options).await?;

        let mut keys: Vec<_> =
            found.kvs.into_iter().filter_map(|kv| String::from_utf8(kv.key.into()).ok()).collect();

        // The prefix itself prevents a completion that would exclude the unlisted keys.
        if found.more {
            keys.push(prefix.to_owned());
        }
        Ok(keys)
    }
}

/// Returns the names of all verbs. They are in lower case if `prefix` begins in lower case.
fn verb_names(prefix: &str) -> Vec<String> {
    if prefix.starts_with(char::is_lowercase) {
        Verb::ALL.map(|verb| verb.name().to_lowercase()).into()
    } else {
        Verb::ALL.map(|verb| verb.to_string()).into()
    }
}

/// Returns whether a character can be typed in an argument without quotes or escapes.
fn is_plain(letter: char) -> bool {
    let is_quoting = matches!(letter, '\'' | '"' | '\\');
    !is_quoting && !letter.is_control() && !letter.is_whitespace()
}

impl Completer for Names {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        end: usize,
        _: &Context<'_>,
    ) -> Result<(usize, Vec<String>), ReadlineError> {
        let start = line[..end].rfind(' ').map_or(0, |space| space + 1);
        let (before, prefix) = line[..end].split_at(start);

        // After an error, nothing is offered. The command itself would report it.
        let mut names = self.runtime.block_on(self.find(before, prefix)).unwrap_or_default();
        names.retain(|name| name.starts_with(prefix) && name.chars().all(is_plain));

        Ok((start, names))
    }
}

impl Hinter for Names {
    type Hint = String;
}

impl Highlighter for Names {}
impl Validator for Names {}
impl Helper for Names {}

/// The kind of an input line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LineKind {
    Blank,
    Quit,
    Command,
}

fn classify(line: &str) -> LineKind {
    let line = line.trim();
    if line.is_empty() || line.starts_with('#') {
        return LineKind::Blank;
    }

    let is_quit = ["quit", "exit"].iter().any(|word| line.eq_ignore_ascii_case(word));
    if is_quit { LineKind::Quit } else { LineKind::Command }
}

async fn run_line(line: &str, session: &Session) -> Result<(), Failure> {
    let command: Command = line.parse().map_err(Failure::new)?;

    let output = match execute(&command, session).await? {
        Outcome::Done => "OK\n".to_owned(),
        Outcome::Text(text) => text + "\n",
        Outcome::Failed(failure) => return Err(Failure::new(failure)),
    };

    write(output)?;
    Ok(())
}

impl Target for Session {
    type Error = Failure;

    async fn set(&self, key: &str, value: &str) -> Result<(), Failure> {
        self.client.put(key.to_owned(), value.to_owned(), PutOptions::new()).await?;
        Ok(())
    }

    async fn get(&self, key: &str) -> Result<Option<Bytes>, Failure> {
        let answer = self.client.get(key.to_owned(), RangeOptions::new()).await?;
        Ok(answer.kvs.into_iter().next().map(|pair| pair.value))
    }

    async fn delete(&self, key: &str) -> Result<bool, Failure> {
        let answer = self.client.delete(key.to_owned(), DeleteOptions::new()).await?;
        Ok(answer.deleted > 0)
    }

    async fn increment(&self, key: &str, by: i64) -> Result<i64, Failure> {
        Ok(self.client.increment(key.to_owned(), by, IncrementOptions::new()).await?.value)
    }

    async fn create(&self, topic: &str) -> Result<bool, Failure> {
        let result = self.client.create_topic(topic, TopicOptions::new()).await;
        Ok(unless(Code::AlreadyExists, result)?.is_some())
    }

    async fn append(&self, topic: &str, message: Bytes) -> Result<bool, Failure> {
        let result = self.client.append(topic, [message]).await;
        Ok(unless(Code::NotFound, result)?.is_some())
    }

    async fn pop(&self, topic: &str) -> Result<Option<Bytes>, Failure> {
        let result = self.client.pop(topic, 1, Some(Duration::ZERO)).await;
        let Some(messages) = unless(Code::NotFound, result)? else { return Ok(None) };
        Ok(messages.into_iter().next().map(|message| message.body))
    }
}

/// Returns the response, or `None` if the request was rejected with the code `rejection`.
fn unless<T>(rejection: Code, outcome: Result<T, Error>) -> Result<Option<T>, Failure> {
    match outcome {
        Ok(response) => Ok(Some(response)),
        Err(Error::Rejected { code, .. }) if code == rejection => Ok(None),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_lines_are_classified() {
        for line in ["", "  \t", "# SET x 1", "  #"] {
            assert_eq!(classify(line), LineKind::Blank, "{line:?}");
        }
        for line in ["quit", " EXIT ", "Quit"] {
            assert_eq!(classify(line), LineKind::Quit, "{line:?}");
        }
        for line in ["SET x 1", "QUIT now", "'#' x"] {
            assert_eq!(classify(line), LineKind::Command, "{line:?}");
        }
    }
}
