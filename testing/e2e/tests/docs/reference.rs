//! The reference pages that are generated from the program.

use std::sync::LazyLock;
use std::{env, fs};

use clap::{Arg, Args, Command};
use libtest_mimic::Trial;
use quorate_config::log::Logging;
use quorate_config::{ServeFlags, Settings};
use quorate_harness::process::{quorate, run_command};
use regex_lite::Regex;

use crate::{root, trial};

/// The variable with which the tests write the pages, instead of comparing them.
const RENEW_VARIABLE: &str = "QUORATE_RENEW_DOCS";

const RENEW_COMMAND: &str = "QUORATE_RENEW_DOCS=1 cargo test --workspace --test docs reference::";

const COMMANDS_INTRODUCTION: &str = "\
# Commands

This page has the text that `--help` prints for each command.
Shared options and examples appear only once.
The flags of `quorate serve` are in [Settings](settings.md).
";

const SETTINGS_INTRODUCTION: &str = "\
# Settings

These are the flags of `quorate serve`.
A flag overrides its variable, and a variable overrides the file of `--config`.
For example, these three settings have the same effect:

| source | example |
|---|---|
| flag | `--election-timeout 2s` |
| variable | `QUORATE_ELECTION_TIMEOUT=2s` |
| key in a cluster file, below `[timing]` for timers and otherwise below `[settings]` | \
`election-timeout = \"2s\"` |

The key is always the flag's name. [Configuration files](configuration.md) explains the formats.
A member also accepts [the settings of etcd](etcd.md#settings).
";

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        trial("reference::the_commands_are_current", || check("commands.md", &commands_page())),
        trial("reference::the_settings_are_current", || check("settings.md", &settings_page())),
    ]
}

/// Compares a page with its generated text, or renews it.
fn check(name: &str, generated: &str) {
    let path = root().join("docs/reference").join(name);
    let current = format!("{generated}\n<!-- Generated. To renew it, run: {RENEW_COMMAND} -->\n");
    if env::var_os(RENEW_VARIABLE).is_some() {
        fs::write(&path, &current).unwrap();
    }

    let saved = fs::read_to_string(path).unwrap_or_default();
    let difference = saved.lines().zip(current.lines()).find(|(old, new)| old != new);
    let (old, new) = difference.unwrap_or_default();
    assert!(
        saved == current,
        "docs/reference/{name} is stale; run {RENEW_COMMAND}\n-{old}\n+{new}"
    );
}

fn commands_page() -> String {
    let overview = output(&["--help"]);
    let mut page = format!("{COMMANDS_INTRODUCTION}\n```text\n{overview}```\n");
    page += &format!("\n## Shared options\n\n```text\n{}```\n", output(&["options"]));

    for name in subcommands(&overview) {
        if name != "serve" && name != "options" {
            page += &command_sections(&[name], "");
        }
    }
    page
}

/// Returns the sections of a command, such as `["member"]`, and of its subcommands. Most
/// subcommands repeat the examples of their parent, which the page shows only once.
fn command_sections(words: &[&str], parent_examples: &str) -> String {
    let whole_help = shorten(&output(&[words, &["--help"]].concat()));
    let help = whole_help.strip_suffix(parent_examples).unwrap_or(&whole_help);
    let examples = help.find("\nExample").map_or("", |start| &help[start..]);

    let level = "#".repeat(words.len() + 1);
    let mut sections = format!("\n{level} quorate {}\n\n```text\n{help}```\n", words.join(" "));

    if help.contains("\nCommands:\n") {
        for name in subcommands(help) {
            sections += &command_sections(&[words, &[name]].concat(), examples);
        }
    }
    sections
}

/// Removes the parts that the help of every command repeats, and the gaps inside an option.
fn shorten(help: &str) -> String {
    static REPEATED: LazyLock<Regex> = LazyLock::new(|| {
        let description = r"(\n| {10}.*\n)*";
        let option = format!(r" +(-h, --help|--log-level|--log-format)\b.*\n{description}");
        Regex::new(&format!("(?m)^({option}|Log options:\n|'quorate options' lists.*\n)")).unwrap()
    });
    static EMPTY_LIST: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\nOptions:(\n[^ ]|\n$)").unwrap());

    let own_parts = REPEATED.replace_all(help, "");
    let text = EMPTY_LIST.replace(&own_parts, "$1").replace("\n\n          [", "\n          [");
    format!("{}\n", text.trim_end())
}

/// Returns the commands that a help text lists before its options or examples.
fn subcommands(help: &str) -> Vec<&str> {
    let list = help.lines().take_while(|line| *line != "Options:" && !line.starts_with("Example"));
    let first_words = list.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());

    // The continuation of a description has a deeper indentation, and so an empty first word.
    let names: Vec<_> = first_words.filter(|word| !word.is_empty() && *word != "help").collect();
    assert!(!names.is_empty(), "this help lists no command:\n{help}");
    names
}

/// Returns the program's output, without trailing blanks.
fn output(arguments: &[&str]) -> String {
    let outcome = run_command(quorate(arguments).env("COLUMNS", "100"));
    assert_eq!(outcome.code, Some(0), "{arguments:?}: {outcome:?}");

    outcome.stdout.trim_end().lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

fn settings_page() -> String {
    let serve = Logging::augment_args(ServeFlags::augment_args(Command::new("serve")));

    // The page includes the flags that the help hides, except for secrets, which need a variable.
    let flags: Vec<_> =
        serve.get_arguments().filter(|flag| !flag.is_hide_env_values_set()).collect();

    let mut headings = Vec::new();
    for flag in &flags {
        if !headings.contains(&flag.get_help_heading()) {
            headings.push(flag.get_help_heading());
        }
    }

    let mut page = SETTINGS_INTRODUCTION.to_owned();
    for heading in headings {
        page += &section_start(heading.unwrap_or("General"));
        for flag in flags.iter().filter(|flag| flag.get_help_heading() == heading) {
            page += &row(flag);
        }
    }
    page
}

/// Returns a heading and the head of its table. A heading may end in the path of its guide.
fn section_start(heading: &str) -> String {
    let title = match heading.trim_end_matches(')').split_once(" (docs/") {
        Some((title, guide)) => format!("{title}\n\nSee [the guide](../{guide})."),
        None => heading.to_owned(),
    };
    format!("\n## {title}\n\n| flag and variable | default | meaning |\n|---|---|---|\n")
}

fn row(flag: &Arg) -> String {
    let name = flag.get_long().unwrap();
    let variable = flag.get_env().unwrap().display();

    let choices = flag.get_possible_values();
    let choices: Vec<_> = choices.iter().map(|choice| choice.get_name()).collect();
    let value = if choices.is_empty() {
        flag.get_value_names().unwrap()[0].to_string()
    } else {
        choices.join("|")
    };

    // A switch accepts a value only after an equals sign.
    let usage = if flag.is_require_equals_set() {
        format!("--{name}[={value}]")
    } else {
        format!("--{name} {value}")
    };

    // Most defaults are in the help text, because clap must not hide the value of a file.
    let help = flag.get_long_help().or(flag.get_help()).unwrap().to_string().replace('\n', " ");
    let clap_default = flag.get_default_values().first().and_then(|value| value.to_str());
    let (meaning, default) = match help.split_once(" [default: ") {
        Some((meaning, default)) => (meaning, default.trim_end_matches(']')),
        None => (help.as_str(), clap_default.unwrap_or_default()),
    };

    let file = Settings::augment_args(Command::new("file"));
    let is_key = file.get_arguments().any(|key| key.get_id() == flag.get_id());
    let note = if is_key { "" } else { " No file can set it." };

    let names = format!("`{usage}`<br>`{variable}`").replace('|', r"\|");
    let meaning = escape(meaning.trim_end_matches('.'));
    format!("| {names} | {} | {meaning}.{note} |\n", escape(default))
}

/// Protects the plain text of a table's cell from Markdown.
fn escape(text: &str) -> String {
    let escape_word = |word: &str| {
        // As code, a flag keeps its two dashes, and an example of a URL becomes no link.
        let core = word.trim_end_matches([',', ';', ':', '.']);
        if core.starts_with("--") || core.contains("://") {
            return word.replacen(core, &format!("`{core}`"), 1);
        }
        word.replace('*', r"\*").replace('<', r"\<")
    };

    let words: Vec<_> = text.split(' ').map(escape_word).collect();
    words.join(" ").replace('|', r"\|")
}
