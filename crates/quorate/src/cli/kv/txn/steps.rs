//! The flags `--then` and `--put`, which form one list in the order of the command line.

use std::collections::BTreeMap;
use std::ffi::OsString;

use bytes::Bytes;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, value_parser};
use quorate_client::{Operation, PutOptions};

use crate::cli::argument;
use crate::cli::failure::Failure;

/// The operations that run if all conditions hold, by their positions on the command line.
///
/// clap would derive a separate list for each flag, so a `get` could not follow a `--put`.
#[derive(Debug)]
pub(super) struct Steps(BTreeMap<usize, Step>);

#[derive(Debug)]
enum Step {
    Then(String),
    Put { key: Bytes, value: Bytes },
}

impl Steps {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the operations. `parse` reads those of `--then`, and `options` apply to `--put`.
    pub(super) fn operations(
        &self,
        parse: impl Fn(&str) -> Result<Operation, Failure>,
        options: &PutOptions,
    ) -> Result<Vec<Operation>, Failure> {
        let operation = |step: &Step| match step {
            Step::Then(text) => parse(text),
            Step::Put { key, value } => {
                Ok(Operation::put(key.clone(), value.clone(), options.clone()))
            }
        };

        self.0.values().map(operation).collect()
    }
}

impl Args for Steps {
    fn augment_args(command: Command) -> Command {
        let then = Arg::new("then")
            .long("then")
            .value_name("OPERATION")
            .action(ArgAction::Append)
            .help("An operation that runs if all conditions hold; may be repeated");

        let put = Arg::new("put")
            .long("put")
            .value_names(["KEY", "VALUE"])
            .value_parser(value_parser!(OsString))
            .allow_hyphen_values(true)
            .action(ArgAction::Append)
            .help("Like --then 'put KEY VALUE', but neither is parsed; may be repeated");

        command.arg(then).arg(put)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Steps {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut steps = BTreeMap::new();

        for (position, text) in values::<String>(matches, "then") {
            steps.insert(position, Step::Then(text));
        }
        for [(position, key), (_, value)] in values::<OsString>(matches, "put").as_chunks().0 {
            let put = Step::Put {
                key: argument::bytes(key.clone()),
                value: argument::bytes(value.clone()),
            };
            steps.insert(*position, put);
        }

        Ok(Self(steps))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Returns each value of a flag with its position on the command line.
fn values<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, flag: &str) -> Vec<(usize, T)> {
    let positions = matches.indices_of(flag).into_iter().flatten();
    let values = matches.get_many::<T>(flag).into_iter().flatten();
    positions.zip(values.cloned()).collect()
}
