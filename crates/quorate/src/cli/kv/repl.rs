//! `repl`: runs lines of the same command language as `POST /executeCommand`.

use std::io::{self, IsTerminal};

use bytes::Bytes;
use clap::Args;
use quorate_client::{Client, Code, DeleteOptions, Error, PutOptions, RangeOptions};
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

use crate::cli::Session;
use crate::cli::failure::Failure;
use crate::cli::output::{Style, cell, write};
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate repl                            type HELP for help, QUIT or Ctrl-D to exit
  echo 'SET x 1' | quorate repl           prints OK
  quorate repl < commands                 one command per line; skips empty lines and # comments

Tab completes commands, keys and topics. The arrow keys recall earlier lines.
Quote arguments that contain spaces: SET greeting 'hello world'. If a command fails, the error is
printed and the next command runs. A script exits with status 0 only if all its commands succeed.";

const PROMPT: &str = "quorate> ";

/// The number of keys that Tab lists.
const COMPLETIONS_MAX: i64 = 90;

/// Run commands line by line: SET, GET, DEL, CREATE, APPEND, POP, HELP
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Repl {}

impl Repl {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let is_terminal = io::stdin().is_terminal();
        let editor = (is_terminal && io::stdout().is_terminal())
            .then(|| new_editor(&session.client))
            .transpose();
        let mut editor =
            editor.map_err(|error| Failure::new(format!("cannot use the terminal: {error}")))?;
        let (mut number, mut failed) = (0, 0);
        loop {
            // Read on a separate thread, so that the connections are polled while waiting for
            // input.
            let read = spawn_blocking(move || (read_line(editor.as_mut()), editor));
            number += 1;
            let failed_read = |error| Failure::new(format!("cannot read line {number}: {error}"));
            let line;
            (line, editor) = read.await.map_err(Failure::new)?;
            let Some(line) = line.map_err(failed_read)? else { break };
            match classify(&line) {
                LineKind::Blank => continue,
                LineKind::Quit => break,
                LineKind::Command => {}
            }
            if let Err(failure) = run_line(&line, session).await {
                failed += 1;
                let prefix = if is_terminal { String::new() } else { format!("line {number}: ") };
                note(&format!("Error: {prefix}{failure}"));
            }
        }
        match failed {
            0 => Ok(()),
            // An interactive user has already seen each error.
            _ if is_terminal => Ok(()),
            1 => Err(Failure::new("one command failed")),
            _ => Err(Failure::new(format!("{failed} commands failed"))),
        }
    }
}

type LineEditor = Editor<Names, DefaultHistory>;

/// Returns an editor whose history stays in memory, because commands may contain secrets.
fn new_editor(client: &Client) -> Result<LineEditor, ReadlineError> {
    // Each pasted line must be a command of its own.
    let config = Config::builder().auto_add_history(true).completion_type(CompletionType::List);
    let mut editor = Editor::with_config(config.bracketed_paste(false).build())?;
    editor.set_helper(Some(Names { client: client.clone(), runtime: Handle::current() }));
    Ok(editor)
}

/// Returns the next line, or `None` at the end of the input. Ctrl-C discards the typed text.
fn read_line(editor: Option<&mut LineEditor>) -> Result<Option<String>, ReadlineError> {
    let Some(editor) = editor else { return Ok(io::stdin().lines().next().transpose()?) };
    match editor.readline(PROMPT) {
        Err(ReadlineError::Eof) => Ok(None),
        Err(ReadlineError::Interrupted) => Ok(Some(String::new())),
        line => line.map(Some),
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
        Ok(match Verb::named(before.trim()) {
            None if !before.trim().is_empty() => Vec::new(),
            None | Some(Verb::Help) => {
                let is_lower = prefix.starts_with(char::is_lowercase);
                let name =
                    |it: Verb| if is_lower { it.name().to_lowercase() } else { it.to_string() };
                Verb::ALL.map(name).into()
            }
            Some(Verb::Set | Verb::Get | Verb::Del) => {
                let options = RangeOptions::new().prefix().keys_only().limit(COMPLETIONS_MAX);
                let found = self.client.get(prefix.to_owned(), options).await?;
                let keys =
                    found.kvs.into_iter().filter_map(|kv| String::from_utf8(kv.key.into()).ok());
                // The prefix itself prevents a completion that would exclude the unlisted keys.
                keys.chain(found.more.then(|| prefix.to_owned())).collect()
            }
            Some(Verb::Create | Verb::Append | Verb::Pop) => {
                self.client.topics().await?.into_iter().map(|topic| topic.name).collect()
            }
        })
    }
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
        let is_plain = |letter: char| {
            !letter.is_control() && !letter.is_whitespace() && !"'\"\\".contains(letter)
        };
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
    let ends = ["quit", "exit"].iter().any(|word| line.eq_ignore_ascii_case(word));
    if ends { LineKind::Quit } else { LineKind::Command }
}

async fn run_line(line: &str, session: &Session) -> Result<(), Failure> {
    let command: Command = line.parse().map_err(Failure::new)?;
    match execute(&command, session).await? {
        Outcome::Done => write("OK\n").map(drop),
        // A stored value must not control the terminal.
        Outcome::Text(text) if io::stdout().is_terminal() => {
            let lines = text.split('\n').map(|line| cell(line.as_bytes(), Style::Plain) + "\n");
            write(String::from_iter(lines)).map(drop)
        }
        Outcome::Text(text) => write(text + "\n").map(drop),
        Outcome::Failed(failure) => Err(Failure::new(failure)),
    }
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

    async fn create(&self, topic: &str) -> Result<bool, Failure> {
        Ok(unless(Code::AlreadyExists, self.client.create_topic(topic).await)?.is_some())
    }

    async fn append(&self, topic: &str, message: Bytes) -> Result<bool, Failure> {
        Ok(unless(Code::NotFound, self.client.append(topic, [message]).await)?.is_some())
    }

    async fn pop(&self, topic: &str) -> Result<Option<Bytes>, Failure> {
        let messages = unless(Code::NotFound, self.client.take(topic, 1).await)?;
        Ok(messages.into_iter().flatten().next().map(|message| message.body))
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
