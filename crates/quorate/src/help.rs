//! The layout of the help texts: the commands in groups, and the shared options on one page.
//!
//! Man pages and completions use the definitions without this layout, so they list every option.

use std::fmt::Write;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Args, Command};

use crate::cli::ClientOptions;

const GROUPS: [(&str, &[&str]); 9] = [
    ("Run members", &["dev", "serve", "config"]),
    (
        "Keys",
        &["put", "get", "del", "txn", "watch", "history", "revert", "export", "import", "repl"],
    ),
    ("Coordination", &["lease", "lock", "locks", "elect"]),
    ("Topics", &["topic", "send", "take", "ack", "peek"]),
    ("Inspection", &["status", "doctor", "du", "top", "probe"]),
    ("Cluster", &["alarm", "member", "move-leader", "upgrade", "compact"]),
    ("Backup and migration", &["snapshot", "migrate", "mirror"]),
    ("Security", &["certs", "user", "role", "auth"]),
    ("Help", &["options", "completion", "man"]),
];

/// The commands of etcdctl that have no namesake, with the advice for each.
const EQUIVALENTS: [(&str, &str); 5] = [
    ("version", "use 'quorate --version', or 'quorate status' for the members' versions"),
    ("endpoint", "use 'quorate status', or 'quorate doctor' for the members' health"),
    ("defrag", "members return unused memory by themselves; see also 'quorate compact'"),
    ("check", "use 'quorate doctor'"),
    ("make-mirror", "use 'quorate mirror'"),
];

const POINTER: &str = "'quorate options' lists the options that all client commands share.";

/// Groups the commands, and hides the shared options.
pub(crate) fn lay_out(program: Command) -> Command {
    let styles = program.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (group, names) in GROUPS {
        // Writing to a string does not fail.
        writeln!(template, "\n{header}{group}:{header:#}").ok();
        for name in names {
            let about = program.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(StyledStr::to_string).unwrap_or_default();
            writeln!(template, "  {literal}{name:<12}{literal:#} {about}").ok();
        }
    }
    write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}").ok();
    let shared = options();
    let headings = Vec::from_iter(shared.get_arguments().filter_map(Arg::get_help_heading));
    hide(program.help_template(template), &headings, false)
}

/// Hides the options below these headings, in a command and in its subcommands.
fn hide(command: Command, headings: &[&str], is_inherited: bool) -> Command {
    let is_shared =
        |option: &Arg| option.get_help_heading().is_some_and(|it| headings.contains(&it));
    let shared = || command.get_arguments().filter(|option| is_shared(option));
    let passes_them_on = is_inherited || shared().any(Arg::is_global_set);
    let examples = command.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default();
    let has_them = is_inherited || shared().next().is_some();
    let command = if has_them { command.after_help(examples + POINTER) } else { command };
    let command =
        command.mut_args(|option| if is_shared(&option) { option.hide(true) } else { option });
    command.mut_subcommands(|command| hide(command, headings, passes_them_on))
}

/// Returns a command whose help lists the shared options.
pub(crate) fn options() -> Command {
    let text = "These options may precede or follow the name of a client command.\n\n{all-args}";
    ClientOptions::augment_args(Command::new("quorate")).disable_help_flag(true).help_template(text)
}

/// Adds the equivalent of a command of etcdctl to the error for an unknown command.
pub(crate) fn suggest(mut error: clap::Error) -> clap::Error {
    let unknown = error.get(ContextKind::InvalidSubcommand).map(ContextValue::to_string);
    if let Some((_, advice)) =
        EQUIVALENTS.iter().find(|(name, _)| Some(*name) == unknown.as_deref())
    {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![(*advice).into()]));
    }
    error
}

/// Warns of each `QUORATE_…` variable that resembles a known one. Others are no mistake, because
/// Kubernetes sets several for a service named quorate.
pub(crate) fn warn_of_misspelled_variables(program: &Command) {
    let commands = || program.get_subcommands().chain([program]);
    let known = commands().flat_map(Command::get_arguments).filter_map(|it| it.get_env()?.to_str());
    let known = Vec::from_iter(known);
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        let Some(setting) = name.strip_prefix("QUORATE_") else { continue };
        let nearest = known.iter().map(|it| (strsim::damerau_levenshtein(it, &name), it)).min();
        if let Some((distance @ 1..=2, meant)) = nearest
            && distance <= setting.len() / 4
        {
            tracing::warn!("{name} is ignored, because it is no setting; did you mean {meant}?");
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let program = crate::Arguments::command();
        let mut names = Vec::from_iter(program.get_subcommands().map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        names.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(names, grouped);
        lay_out(program).debug_assert();
    }
}
