//! The layout of the help texts: the commands in groups, and the shared options on one page.
//!
//! Man pages and completions use the definitions without this layout, so they list every option.

use std::fmt::Write;

use clap::builder::StyledStr;
use clap::{Arg, Args, Command};

use crate::cli::ClientOptions;

/// A heading of the program's help, and the commands below it.
struct Group {
    heading: &'static str,
    commands: &'static [&'static str],
}

const GROUPS: [Group; 9] = [
    Group { heading: "Run members", commands: &["dev", "serve", "config"] },
    Group {
        heading: "Keys",
        commands: &[
            "put",
            "get",
            "del",
            "increment",
            "txn",
            "watch",
            "history",
            "revert",
            "export",
            "import",
            "repl",
        ],
    },
    Group { heading: "Coordination", commands: &["lease", "lock", "locks", "elect"] },
    Group {
        heading: "Topics",
        commands: &["topic", "send", "take", "ack", "extend", "nack", "peek"],
    },
    Group {
        heading: "Inspection",
        commands: &["status", "doctor", "events", "du", "top", "probe", "endpoint"],
    },
    Group {
        heading: "Cluster",
        commands: &["alarm", "member", "move-leader", "upgrade", "compact"],
    },
    Group { heading: "Backup and migration", commands: &["snapshot", "migrate"] },
    Group { heading: "Security", commands: &["certs", "user", "role", "auth"] },
    Group { heading: "Help", commands: &["options", "completion", "man"] },
];

/// The sentence that replaces the shared options in a command's help.
const POINTER: &str = "'quorate options' lists the options that all client commands share.";

/// The variables that no flag declares, and that a member may have. The client's serve `--join`.
const OTHER_VARIABLES: [&str; 9] = [
    "QUORATE_DEFAULTS",
    "QUORATE_IN_CONTAINER",
    "QUORATE_ENDPOINTS",
    "QUORATE_CLIENT_CERTS",
    "QUORATE_CACERT",
    "QUORATE_CERT",
    "QUORATE_KEY",
    "QUORATE_USER",
    "QUORATE_PASSWORD",
];

/// The highest number of typing errors in a variable that still resembles a known one.
const TYPOS_MAX: usize = 2;

/// The characters that a name needs for each typing error. Short names resemble others by chance.
const CHARACTERS_PER_TYPO: usize = 4;

/// Groups the commands, and hides the shared options.
pub(crate) fn lay_out(program: Command) -> Command {
    let template = grouped_template(&program);

    let shared = options();
    let headings: Vec<_> = shared.get_arguments().filter_map(Arg::get_help_heading).collect();
    hide(program.help_template(template), &headings, false)
}

/// Returns a template for the program's help that lists the commands in [`GROUPS`].
fn grouped_template(program: &Command) -> String {
    // A style prints its escape sequence, and with `#` the sequence that resets it.
    let styles = program.get_styles();
    let header = styles.get_header();
    let literal = styles.get_literal();

    // Writing to a string does not fail.
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for Group { heading, commands } in GROUPS {
        writeln!(template, "\n{header}{heading}:{header:#}").ok();

        for name in commands {
            let about = program.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(StyledStr::to_string).unwrap_or_default();
            writeln!(template, "  {literal}{name:<12}{literal:#} {about}").ok();
        }
    }

    write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}").ok();
    template
}

/// Hides the options below these headings, in a command and in its subcommands.
///
/// `is_inherited` is true if a parent has such options as global ones. clap copies those to the
/// subcommands only later, so `command` does not list them yet.
fn hide(mut command: Command, headings: &[&str], is_inherited: bool) -> Command {
    let is_shared =
        |option: &Arg| option.get_help_heading().is_some_and(|heading| headings.contains(&heading));
    let has_shared = command.get_arguments().any(is_shared);
    let has_global =
        command.get_arguments().any(|option| is_shared(option) && option.is_global_set());

    if is_inherited || has_shared {
        let after_help = match command.get_after_help() {
            Some(examples) => format!("{examples}\n\n{POINTER}"),
            None => POINTER.to_owned(),
        };
        command = command.after_help(after_help);
    }

    command
        .mut_args(|option| if is_shared(&option) { option.hide(true) } else { option })
        .mut_subcommands(|subcommand| hide(subcommand, headings, is_inherited || has_global))
}

/// Returns a command whose help lists the shared options.
pub(crate) fn options() -> Command {
    let text = "These options may precede or follow the name of a client command.\n\n{all-args}";
    ClientOptions::augment_args(Command::new("quorate")).disable_help_flag(true).help_template(text)
}

/// Warns of each `QUORATE_…` variable that resembles a known one. Others are no mistake, because
/// Kubernetes sets several for a service named quorate.
pub(crate) fn warn_of_misspelled_variables(program: &Command) {
    let commands = program.get_subcommands().chain([program]);
    let known: Vec<_> = commands
        .flat_map(Command::get_arguments)
        .filter_map(|argument| argument.get_env()?.to_str())
        .chain(OTHER_VARIABLES)
        .collect();

    for (name, _) in std::env::vars_os() {
        if let Some(name) = name.to_str()
            && let Some(meant) = intended_variable(name, &known)
        {
            tracing::warn!("{name} is ignored, because it is not a setting; did you mean {meant}?");
        }
    }
}

/// Returns the known variable of which `name` is a misspelling, if any.
fn intended_variable<'a>(name: &str, known: &[&'a str]) -> Option<&'a str> {
    let setting = name.strip_prefix("QUORATE_")?;
    let typos_max = TYPOS_MAX.min(setting.len() / CHARACTERS_PER_TYPO);

    let (typos, nearest) = known
        .iter()
        .map(|&variable| (strsim::damerau_levenshtein(variable, name), variable))
        .min()?;

    // Without a typing error, the name is itself a known variable.
    (1..=typos_max).contains(&typos).then_some(nearest)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let program = crate::Arguments::command();
        let mut names: Vec<_> = program.get_subcommands().map(Command::get_name).collect();
        names.sort_unstable();

        let mut grouped = GROUPS.map(|group| group.commands).concat();
        grouped.sort_unstable();
        assert_eq!(names, grouped);

        lay_out(program).debug_assert();
    }
}
