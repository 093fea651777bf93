//! Runs the program on a pseudo-terminal from util-linux's `script`, and emulates its screen.

use std::io::{Read, Write};
use std::num::NonZeroU16;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Instant;

use vt100::{Color, Parser};

use crate::process::WAIT_MAX;
use crate::programs::{program, require_success};

/// A running program and its screen.
#[derive(Debug)]
pub struct Screen {
    child: Child,
    keyboard: ChildStdin,
    shown: Arc<(Mutex<Shown>, Condvar)>,
}

struct Shown {
    parser: Parser,
    has_ended: bool,
}

impl std::fmt::Debug for Shown {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.parser.screen().contents())
    }
}

impl Screen {
    /// Starts the program on a terminal of this size.
    pub fn start(arguments: &[&str], columns: u16, rows: u16) -> Self {
        let need = "util-linux's script; install the package bsdutils";
        require_success(Command::new("script").arg("--version"), need);

        // No argument in these tests needs shell quoting.
        let words = arguments.join(" ");
        let run = format!("stty columns {columns} rows {rows}; exec {} {words}", program());

        // A shell starts background tests with SIGINT ignored, which would disable Ctrl-C.
        let mut child = Command::new("env")
            .args(["--default-signal", "script"])
            .args(["--quiet", "--flush", "--return", "--command", &run, "/dev/null"])
            .env("TERM", "xterm-256color")
            .env("SHELL", "/bin/sh")
            .env_remove("NO_COLOR")
            .env_remove("QUORATE_ENDPOINTS")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let keyboard = child.stdin.take().unwrap();
        let mut output = child.stdout.take().unwrap();
        let parser = Parser::new(size(rows), size(columns), 0);
        let shown = Arc::new((Mutex::new(Shown { parser, has_ended: false }), Condvar::new()));
        let drawn = shown.clone();
        thread::spawn(move || {
            let mut bytes = [0; 4096];
            loop {
                let count = output.read(&mut bytes).unwrap_or(0);
                let mut shown = drawn.0.lock().unwrap();
                shown.parser.process(&bytes[..count]);
                shown.has_ended = count == 0;
                drawn.1.notify_all();
                if shown.has_ended {
                    return;
                }
            }
        });
        Self { child, keyboard, shown }
    }

    /// Sends key presses.
    pub fn press(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).unwrap();
        self.keyboard.flush().unwrap();
    }

    /// Returns the text on the screen.
    pub fn text(&self) -> String {
        self.shown.0.lock().unwrap().parser.screen().contents()
    }

    /// Waits until the text on the screen satisfies a condition.
    pub fn wait_for(&self, what: &str, condition: impl Fn(&str) -> bool) {
        let is_shown = |shown: &Shown| condition(&shown.parser.screen().contents());
        let is_seen = self.wait_until(|shown| shown.has_ended || is_shown(shown));
        let text = self.text();
        assert!(is_seen && condition(&text), "{what} was not found in:\n{text}");
    }

    /// Waits for the exit, and asserts that the terminal was restored.
    pub fn end(mut self) -> ExitStatus {
        assert!(self.wait_until(|shown| shown.has_ended), "still running:\n{}", self.text());
        let shown = self.shown.0.lock().unwrap();
        let screen = shown.parser.screen();
        assert!(!screen.alternate_screen(), "the screen was not restored");
        assert!(!screen.hide_cursor(), "the cursor was not restored");
        drop(shown);
        self.child.wait().unwrap()
    }

    fn wait_until(&self, condition: impl Fn(&Shown) -> bool) -> bool {
        let (shown, changed) = &*self.shown;
        let begun = Instant::now();
        let mut guard = shown.lock().unwrap();
        while !condition(&guard) {
            let left = WAIT_MAX.saturating_sub(begun.elapsed());
            if left.is_zero() {
                return false;
            }
            guard = changed.wait_timeout(guard, left).unwrap().0;
        }
        true
    }

    /// Renders the screen as HTML, for screenshots.
    pub fn html(&self, palette: &Palette) -> String {
        let shown = self.shown.0.lock().unwrap();
        let screen = shown.parser.screen();
        let (rows, columns) = screen.size();
        let mut lines = String::new();
        for row in 0..rows.get() {
            for column in 0..columns.get() {
                let Some(cell) = screen.cell(row, column) else { continue };
                let mut front = palette.front(cell.fgcolor());
                let mut back = palette.back(cell.bgcolor());
                if cell.inverse() {
                    std::mem::swap(&mut front, &mut back);
                }
                let weight = if cell.bold() { 700 } else { 400 };
                let strength = if cell.dim() { 0.6 } else { 1.0 };
                let letter = match cell.contents() {
                    "" => " ",
                    "<" => "&lt;",
                    "&" => "&amp;",
                    other => other,
                };
                lines.push_str(&format!(
                    "<span style=\"color:{front};background:{back};font-weight:{weight};\
                     opacity:{strength}\">{letter}</span>"
                ));
            }
            lines.push('\n');
        }
        let Palette { front, back, .. } = palette;
        format!(
            "<body style=\"margin:0;background:{back};color:{front}\"><pre style=\"margin:0;\
             padding:14px;width:max-content;font:15px/18px 'DejaVu Sans Mono',monospace\">{lines}\
             </pre></body>"
        )
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // If the program is still running, it exits when its terminal closes.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn size(length: u16) -> NonZeroU16 {
    NonZeroU16::new(length).expect("a terminal has a size")
}

/// The colours of a terminal.
#[derive(Debug)]
pub struct Palette {
    front: &'static str,
    back: &'static str,
    /// The eight ANSI colours, from black to white.
    colours: [&'static str; 8],
}

impl Palette {
    /// Light text on a dark background.
    pub const DARK: Self = Self {
        front: "#e4e6eb",
        back: "#14171d",
        colours: [
            "#2a2f3a", "#ff7b72", "#56c98d", "#e8b04b", "#79a8ff", "#d2a0ff", "#5bd0d6", "#e4e6eb",
        ],
    };

    fn front(&self, colour: Color) -> &'static str {
        self.named(colour).unwrap_or(self.front)
    }

    fn back(&self, colour: Color) -> &'static str {
        self.named(colour).unwrap_or(self.back)
    }

    fn named(&self, colour: Color) -> Option<&'static str> {
        match colour {
            Color::Default | Color::Rgb(..) => None,
            Color::Idx(number) => self.colours.get(usize::from(number % 8)).copied(),
        }
    }
}
