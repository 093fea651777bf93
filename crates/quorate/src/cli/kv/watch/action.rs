//! The commands that a watch runs for its events.

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, ExitStatus, Stdio};

use quorate_client::message::Event;
use tokio::task::spawn_blocking;

/// The maximum size of an environment variable. Linux rejects variables of twice this size.
const VARIABLE_BYTES_MAX: usize = 64 << 10;

/// Unicode's categories Cf and Co: the characters for formatting and for private use.
#[rustfmt::skip]
const HIDDEN: [RangeInclusive<char>; 21] = [
    '\u{ad}'..='\u{ad}', '\u{600}'..='\u{605}', '\u{61c}'..='\u{61c}', '\u{6dd}'..='\u{6dd}',
    '\u{70f}'..='\u{70f}', '\u{890}'..='\u{891}', '\u{8e2}'..='\u{8e2}', '\u{180e}'..='\u{180e}',
    '\u{200b}'..='\u{200f}', '\u{202a}'..='\u{202e}', '\u{2060}'..='\u{206f}',
    '\u{e000}'..='\u{f8ff}', '\u{feff}'..='\u{feff}', '\u{fff9}'..='\u{fffb}',
    '\u{110bd}'..='\u{110bd}', '\u{110cd}'..='\u{110cd}', '\u{13430}'..='\u{1343f}',
    '\u{1bca0}'..='\u{1bca3}', '\u{1d173}'..='\u{1d17a}', '\u{e0001}'..='\u{e007f}',
    '\u{f0000}'..='\u{10ffff}',
];

/// A command to run for each event.
#[derive(Clone)]
pub(super) enum Action {
    /// The shell command of `--exec`.
    Script(OsString),
    /// etcdctl's command, which needs no shell.
    Program { program: OsString, arguments: Vec<OsString> },
}

impl Action {
    /// Runs the command for each event, and fails unless it exits with status 0. It uses another
    /// thread, so that the connections are polled.
    pub(super) async fn run_all(self, events: Vec<Event>) -> io::Result<()> {
        spawn_blocking(move || events.into_iter().try_for_each(|event| self.run(event))).await?
    }

    fn run(&self, event: Event) -> io::Result<()> {
        let status = match self {
            Self::Script(script) => run_script(script, event)?,
            Self::Program { program, arguments } => run_program(program, arguments, event)?,
        };

        if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) }
    }
}

fn run_script(script: &OsStr, event: Event) -> io::Result<ExitStatus> {
    let kind = event.r#type();
    let kv = event.kv.unwrap_or_default();

    let mut command = Command::new("sh");
    command.arg("-c").arg(script).stdin(Stdio::piped());
    command.env("QUORATE_WATCH_EVENT_TYPE", kind.as_str_name());
    command.env("QUORATE_WATCH_REVISION", kv.mod_revision.to_string());
    set_variable(&mut command, "QUORATE_WATCH_KEY", &kv.key);
    set_variable(&mut command, "QUORATE_WATCH_VALUE", &kv.value);
    let mut child = command.spawn()?;

    // The command need not read its input, so a failed write is no error. Closing the pipe lets a
    // command that reads to the end finish.
    let mut input = child.stdin.take().expect("the input is a pipe");
    drop(input.write_all(&kv.value));
    drop(input);

    child.wait()
}

/// Sets a variable of the command. If no variable can hold these bytes, it removes the variable,
/// so that the command does not see an inherited value.
fn set_variable(command: &mut Command, name: &str, bytes: &[u8]) {
    if bytes.len() > VARIABLE_BYTES_MAX || bytes.contains(&0) {
        command.env_remove(name);
    } else {
        command.env(name, OsStr::from_bytes(bytes));
    }
}

/// Runs a program as etcdctl does. There too, it cannot start if a value exceeds the system's limit
/// on a variable.
fn run_program(program: &OsStr, arguments: &[OsString], event: Event) -> io::Result<ExitStatus> {
    let kind = event.r#type();
    let kv = event.kv.unwrap_or_default();

    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    command.env("ETCD_WATCH_EVENT_TYPE", quote(kind.as_str_name().as_bytes()));
    command.env("ETCD_WATCH_REVISION", kv.mod_revision.to_string());
    command.env("ETCD_WATCH_KEY", quote(&kv.key));
    command.env("ETCD_WATCH_VALUE", quote(&kv.value));

    command.status()
}

/// Quotes bytes as Go's `%q` does.
fn quote(bytes: &[u8]) -> String {
    let mut quoted = String::from('"');
    for chunk in bytes.utf8_chunks() {
        quoted.extend(chunk.valid().chars().map(escape));
        quoted.extend(chunk.invalid().iter().map(|byte| format!(r"\x{byte:02x}")));
    }

    quoted.push('"');
    quoted
}

fn escape(character: char) -> String {
    let code = u32::from(character);
    match character {
        '\x07' => r"\a".to_owned(),
        '\x08' => r"\b".to_owned(),
        '\x0b' => r"\v".to_owned(),
        '\x0c' => r"\f".to_owned(),
        '\t' | '\n' | '\r' | '"' | '\\' => character.escape_default().to_string(),
        ' '..='~' => character.to_string(),
        '\0'..='\x7f' => format!(r"\x{code:02x}"),
        _ if is_printable(character) => character.to_string(),
        '\u{80}'..='\u{ffff}' => format!(r"\u{code:04x}"),
        _ => format!(r"\U{code:08x}"),
    }
}

/// Returns whether Go prints a character beyond ASCII as it is. Go also escapes the unassigned
/// ones, which depend on its release.
fn is_printable(character: char) -> bool {
    let is_hidden = HIDDEN.iter().any(|range| range.contains(&character));
    !is_hidden && !character.is_control() && !character.is_whitespace()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_quoted_as_in_go() {
        for (bytes, quoted) in [
            (&b""[..], r#""""#),
            (br#"it's "a\b" $x"#, r#""it's \"a\\b\" $x""#),
            (b"\x07\x08\t\n\x0b\x0c\r", r#""\a\b\t\n\v\f\r""#),
            (b"\0\x1b\x7f\xff\xc3", r#""\x00\x1b\x7f\xff\xc3""#),
            ("ä値😀e\u{301}❤\u{fe0f}".as_bytes(), "\"ä値😀e\u{301}❤\u{fe0f}\""),
            ("\u{85}\u{a0}\u{200d}\u{e0001}".as_bytes(), r#""\u0085\u00a0\u200d\U000e0001""#),
        ] {
            assert_eq!(quote(bytes), quoted);
        }
    }
}
