//! Advice for a command line that is invalid, or that probably does not mean what it says.
//!
//! clap names the word that it rejects, and guesses the intended one from the spelling. This
//! module adds what to type instead: a row of [`habits`], or else something that the command's
//! definition has, such as its options or an example from its help.
//!
//! **Invariant:** advice never changes whether a line is accepted, nor the exit status.

mod habits;

use std::collections::BTreeSet;
use std::error::Error as _;
use std::ffi::OsString;
use std::num::ParseIntError;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgMatches, Command, Error};

use crate::help;

/// The highest number of options that an error lists. More are easier to read in the help.
const OPTIONS_MAX: usize = 16;

/// Adds what to type to an error of clap. `program` must not have parsed a line yet.
pub(crate) fn explain(mut error: Error, program: &Command, line: &[OsString]) -> Error {
    // The help and the version are also errors to clap.
    if !error.use_stderr() {
        return error;
    }

    let attempt = Attempt::of(program, line);
    let rejected = context(&error, ContextKind::InvalidArg);

    if error.kind() == ErrorKind::InvalidSubcommand {
        attempt.explain_command(&mut error);
    } else if error.kind() != ErrorKind::UnknownArgument {
        attempt.explain_usage(&mut error);
    } else if rejected.starts_with('-') {
        attempt.explain_option(&mut error, &rejected);
    } else {
        attempt.explain_surplus(&mut error);
    }

    error
}

/// Returns a warning for each duration of a client command that is a plain number. It means
/// milliseconds, but most people who omit the unit mean seconds.
pub(crate) fn missing_units(command: &Command, matches: &ArgMatches) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();

    for option in command.get_arguments().filter(|option| has_value_name(option, "DURATION")) {
        let flag = option.get_long().unwrap_or_default();
        let values = matches.get_raw(option.get_id().as_str()).into_iter().flatten();
        let numbers = values.filter_map(|value| value.to_str()?.parse::<u64>().ok());

        for number in numbers.filter(|number| *number > 0) {
            warnings.insert(format!(
                "--{flag} {number} has no unit, so it means milliseconds; write {number}s for \
                 seconds, or {number}ms"
            ));
        }
    }

    if let Some((name, matches)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        warnings.extend(missing_units(subcommand, matches));
    }
    warnings
}

/// Returns a warning if `lock` has taken an option from among the words of its command. That is
/// etcdctl's rule for a command without `--`, but the option may be meant for the command.
pub(crate) fn option_inside_command(matches: &ArgMatches, line: &[OsString]) -> Option<String> {
    let command = matches.subcommand_matches("lock")?.get_raw("command")?;

    // From the end of the line to the command's first word, all other words belong to `lock`.
    let mut unseen = Vec::from_iter(command);
    let mut taken = Vec::new();
    for word in line.iter().rev() {
        match unseen.last() {
            None => break,
            Some(own) if own == word => unseen.truncate(unseen.len() - 1),
            Some(_) => taken.push(word.to_string_lossy()),
        }
    }

    // The option's value may be a password.
    let option = taken.iter().rfind(|word| *word != "--")?;
    let flag = option.split('=').next()?;
    Some(format!(
        "{flag} applies to the lock, and not to its command; write it before the command, or \
         pass it on with: lock NAME -- COMMAND"
    ))
}

/// A rejected line, and the command that it has tried to run.
struct Attempt<'a> {
    line: &'a [OsString],
    /// The names of the command without the program's, such as `lease grant`.
    path: String,
    command: &'a Command,
    /// The texts that end the help of the command and of its parents, in that order.
    helps: Vec<String>,
    /// True if the command or its parent has the client options.
    is_client: bool,
}

impl<'a> Attempt<'a> {
    /// Finds the command by parsing the line again, because clap's error does not name it.
    fn of(program: &'a Command, line: &'a [OsString]) -> Self {
        let parsed = program.clone().ignore_errors(true).try_get_matches_from(line);
        let parsed = parsed.unwrap_or_default();

        let mut matches = &parsed;
        let mut command = program;
        let mut names = Vec::new();
        let mut helps = Vec::new();
        let mut is_client = false;
        while let Some((name, inner)) = matches.subcommand()
            && let Some(subcommand) = command.find_subcommand(name)
        {
            matches = inner;
            command = subcommand;
            names.push(name);
            is_client |= command.get_arguments().any(|option| option.get_id() == "endpoints");
            helps.extend(command.get_after_help().map(StyledStr::to_string));
        }

        helps.reverse();
        is_client |= names.is_empty();
        Self { line, path: names.join(" "), command, helps, is_client }
    }

    /// Explains an unknown command.
    fn explain_command(&self, error: &mut Error) {
        let word = context(error, ContextKind::InvalidSubcommand).to_lowercase();

        if let Some(advice) = habits::command(&self.path, &word) {
            return replace_tips(error, advice);
        }

        let is_known = |name: &&str| self.command.find_subcommand(name).is_some();
        let meant = [word.as_str()].into_iter().chain(habits::synonyms(&word)).find(is_known);
        if let Some(name) = meant {
            return replace_tips(error, &format!("use '{} {name}'", self.name()));
        }

        // The program's own commands are too many for a tip.
        if !self.path.is_empty() {
            let names = Vec::from_iter(self.command.get_subcommands().map(Command::get_name));
            add_tip(error, &format!("commands of '{}': {}", self.name(), names.join(", ")));
        }
    }

    /// Explains an unknown option.
    fn explain_option(&self, error: &mut Error, flag: &str) {
        if let Some(advice) = habits::option(&self.path, flag) {
            return replace_tips(error, advice);
        }

        if self.is_client
            && let Some(advice) = habits::client_option(&self.path, flag)
        {
            return replace_tips(error, advice);
        }

        if let Some(form) = self.positional_form(flag) {
            return replace_tips(error, &format!("write the value without {flag}: '{form}'"));
        }

        let flags = self.own_flags();
        if !self.path.is_empty() && (1..=OPTIONS_MAX).contains(&flags.len()) {
            add_tip(error, &format!("options of '{}': {}", self.name(), flags.join(", ")));
        }
    }

    /// Returns the command with its arguments up to the one that has the name of `flag`, if there
    /// is one. For `--by`, that is `quorate increment KEY BY`.
    fn positional_form(&self, flag: &str) -> Option<String> {
        let wanted = flag.trim_start_matches('-').to_uppercase();

        let mut form = self.name();
        for argument in self.command.get_positionals() {
            let name = argument.get_value_names()?.first()?;
            form = format!("{form} {name}");
            if name.as_str() == wanted {
                return Some(form);
            }
        }
        None
    }

    /// Returns the flags that the command's help lists, which omits the shared ones.
    fn own_flags(&self) -> Vec<String> {
        let shared = help::options();
        let headings = Vec::from_iter(shared.get_arguments().filter_map(Arg::get_help_heading));
        let is_shared =
            |option: &Arg| option.get_help_heading().is_some_and(|own| headings.contains(&own));

        let options = self.command.get_arguments();
        let own = options.filter(|option| !is_shared(option) && !option.is_hide_set());
        own.filter_map(Arg::get_long).map(|long| format!("--{long}")).collect()
    }

    /// Explains an argument for which the command has no place.
    fn explain_surplus(&self, error: &mut Error) {
        // After the name of a user, it is probably a password.
        if matches!(self.path.as_str(), "user add" | "user passwd" | "auth reset-root") {
            error.insert(ContextKind::InvalidArg, ContextValue::String("…".to_owned()));
        }

        match habits::surplus(&self.path) {
            Some(advice) => replace_tips(error, advice),
            None => self.add_example(error),
        }
    }

    /// Explains a missing argument, an invalid value, or a conflict.
    fn explain_usage(&self, error: &mut Error) {
        // To `take`, a surplus argument is a program that lacks its flag.
        let lacks_exec = !self.has_word("--exec") && cause(error).contains("--exec");
        if lacks_exec && let Some(advice) = habits::surplus(&self.path) {
            return replace_tips(error, advice);
        }

        // The errors for most values already say what is accepted.
        let lists_values = error.kind() == ErrorKind::InvalidValue && cause(error).starts_with('-');
        if error.source().is_some_and(<dyn std::error::Error>::is::<ParseIntError>) {
            add_tip(error, "use a whole number, without a unit");
        } else if lists_values || error.kind() == ErrorKind::ValueValidation {
            return;
        }

        self.add_example(error);
    }

    /// Adds the first example from the help that has the most flags of the line and of the error.
    fn add_example(&self, error: &mut Error) {
        let cause = cause(error);
        let mut flags = self.own_flags();
        flags.retain(|flag| self.has_word(flag) || cause.contains(flag));

        let is_relevant = |word: &&str| flags.iter().any(|flag| flag == word);
        let relevance = |example: &&str| example.split(' ').filter(is_relevant).count();

        // Two spaces separate an example from its description.
        let lines = self.helps.iter().flat_map(|help| help.lines());
        let commands = lines.filter_map(|line| line.strip_prefix("  ")?.trim().split("  ").next());

        let start = format!("{} ", self.name());
        let examples = commands.filter(|line| format!("{line} ").starts_with(&start));
        let complete = examples.filter(|example| !example.ends_with('\\'));

        // Of equal elements, `max_by_key` returns the last.
        if let Some(example) = complete.rev().max_by_key(relevance) {
            add_tip(error, &format!("for example: {example}"));
        }
    }

    /// Returns the command as a user types it, such as `quorate lease grant`.
    fn name(&self) -> String {
        format!("quorate {}", self.path).trim_end().to_owned()
    }

    fn has_word(&self, word: &str) -> bool {
        self.line.iter().any(|own| own == word)
    }
}

fn has_value_name(argument: &Arg, name: &str) -> bool {
    argument.get_value_names().unwrap_or_default().iter().any(|own| own == name)
}

/// Returns a part of an error, or the empty text if it has no such part.
fn context(error: &Error, kind: ContextKind) -> String {
    error.get(kind).map(ContextValue::to_string).unwrap_or_default()
}

/// Returns the arguments that an error is about.
fn cause(error: &Error) -> String {
    [ContextKind::InvalidArg, ContextKind::PriorArg].map(|kind| context(error, kind)).join(" ")
}

/// Replaces clap's guesses, which are based only on the spelling.
fn replace_tips(error: &mut Error, tip: &str) {
    error.remove(ContextKind::SuggestedSubcommand);
    error.remove(ContextKind::SuggestedArg);
    error.remove(ContextKind::Suggested);
    add_tip(error, tip);
}

fn add_tip(error: &mut Error, tip: &str) {
    let mut tips = Vec::new();
    if let Some(ContextValue::StyledStrs(earlier)) = error.remove(ContextKind::Suggested) {
        tips = earlier;
    }

    tips.push(tip.to_owned().into());
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
}
