//! A command line in the syntax of Go's `flag` package, which etcd uses.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use super::flags::{self, Kind};
use super::{Setting, own_flag};

/// The arguments after the program's name, sorted by their roles.
#[derive(Debug, Default)]
pub(super) struct CommandLine {
    /// The subcommand. Only the arguments of `serve` are read.
    pub(super) subcommand: Option<OsString>,
    pub(super) settings: Vec<Setting>,
    /// True if a flag applies only to a member, unlike `--log-level`.
    pub(super) has_member_flag: bool,
    pub(super) has_version_flag: bool,
    /// Unknown arguments and requests for help, which are left to `clap`.
    pub(super) others: Vec<OsString>,
    /// The last flag, if its value is missing.
    pub(super) incomplete: Option<String>,
}

impl CommandLine {
    /// Reads the flags of etcd and those of `serve`.
    pub(super) fn read(arguments: &[OsString], serve: &clap::Command) -> Self {
        let mut line = Self::default();
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            if argument == "--" {
                line.others.extend(arguments.as_slice().first().map(|_| argument.clone()));
                line.others.extend(arguments.cloned());
                break;
            }
            let Some((name, value)) = split(argument) else {
                if line.subcommand.is_some() || line.has_member_flag {
                    line.others.push(argument.clone());
                } else if line.subcommand.insert(argument.clone()) != "serve" {
                    break;
                }
                continue;
            };
            let own = own_flag(serve, name);
            let kind = flags::find(name).map(|(flag, _)| flag.kind).or(own.map(kind_of));
            let Some(kind) = kind else {
                match name {
                    "version" => line.has_version_flag = true,
                    "h" => line.others.push("-h".into()),
                    unknown => line.others.push(format!("--{unknown}").into()),
                }
                continue;
            };
            // The client commands also accept --certs before their name.
            line.has_member_flag |= name != "certs" && !own.is_some_and(clap::Arg::is_global_set);
            let value = value.or_else(|| match kind {
                Kind::Switch => Some(OsStr::new("true")),
                Kind::Text | Kind::Duration => arguments.next().map(OsString::as_os_str),
            });
            match value {
                Some(value) => line.settings.push(Setting::new(name, value, format!("--{name}"))),
                None => line.incomplete = Some(format!("--{name}")),
            }
        }
        line
    }
}

/// Returns the kind of a flag that only `serve` has. A switch takes its value only after `=`.
fn kind_of(flag: &clap::Arg) -> Kind {
    if flag.is_require_equals_set() { Kind::Switch } else { Kind::Text }
}

/// Splits `-name`, `--name` or `--name=value`. The value may be a path that is not UTF-8.
fn split(argument: &OsStr) -> Option<(&str, Option<&OsStr>)> {
    let flag = argument.as_bytes().strip_prefix(b"-")?;
    let mut parts = flag.strip_prefix(b"-").unwrap_or(flag).splitn(2, |byte| *byte == b'=');
    let name = str::from_utf8(parts.next()?).ok().filter(|name| !name.is_empty())?;
    Some((name, parts.next().map(OsStr::from_bytes)))
}
