//! `repl`: runs lines of the same command language as `POST /executeCommand`.

use std::io::{self, IsTerminal};

use bytes::Bytes;
use clap::Args;
use quorate_client::{Code, DeleteOptions, Error, PutOptions, RangeOptions};
use quorate_command::{Command, Outcome, Target, execute};

use crate::cli::Session;
use crate::cli::failure::Failure;
use crate::cli::output::write;
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate repl                            type HELP for help, QUIT or Ctrl-D to exit
  echo 'SET x 1' | quorate repl           prints OK
  quorate repl < commands                 one command per line; skips empty lines and # comments

Quote arguments that contain spaces: SET greeting 'hello world'. If a command fails, the error is
printed and the next command runs. A script exits with status 0 only if all its commands succeed.";

const PROMPT: &str = "quorate> ";

/// Run commands line by line: SET, GET, DEL, CREATE, APPEND, POP, HELP
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Repl {}

impl Repl {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let is_terminal = io::stdin().is_terminal();
        let (mut number, mut failed) = (0, 0);
        loop {
            if is_terminal {
                write(PROMPT)?;
            }
            // Read on a separate thread, so that the connections are polled while waiting for
            // input.
            let read = tokio::task::spawn_blocking(|| io::stdin().lines().next().transpose());
            number += 1;
            let failed_read = |error| Failure::new(format!("cannot read line {number}: {error}"));
            let Some(line) = read.await.map_err(Failure::new)?.map_err(failed_read)? else { break };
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
