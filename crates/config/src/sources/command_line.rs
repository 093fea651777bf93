//! A command line in the syntax of Go's `flag` package, which etcd uses.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::slice;

use super::etcd::flags::{self, Kind};
use super::{own_flag, serve_command};
use crate::Problem;
use crate::origin::Origin;
use crate::sources::setting::Setting;

/// The names that this program has in its image.
const PROGRAMS: [&str; 4] = ["quorate", "etcd", "etcdctl", "etcdutl"];

/// The action that a command line requests.
#[derive(Debug)]
pub enum Invocation {
    /// The start of a member, with or without the word `serve`.
    Member(CommandLine),
    /// A request for the version in etcd's format.
    Version,
    /// A command line for clap, including the program's name: another command, a request for help,
    /// or the unknown arguments of a member.
    Other(Vec<OsString>),
}

impl Invocation {
    /// Classifies a command line, which begins with the program's name.
    ///
    /// # Errors
    /// Fails for the proxies of etcd, and if the last flag of a member lacks its value.
    pub fn of(mut arguments: Vec<OsString>) -> Result<Self, Problem> {
        // etcd's images have no entry point, so a container's command begins with a program.
        let first_word = arguments.get(1).filter(|first| !first.as_bytes().starts_with(b"-"));
        let first_name = first_word.and_then(|word| Path::new(word).file_name());
        if first_name.is_some_and(|name| PROGRAMS.iter().any(|program| name == *program)) {
            arguments.remove(0);
        }

        let program = arguments.first().cloned().unwrap_or_default();
        let flags = arguments.get(1..).unwrap_or_default();

        // etcd takes `-v` for a flag of its logging, but a person who types it wants the version.
        let is_etcd = Path::new(&program).ends_with("etcd");
        if !is_etcd && flags == ["-v"] {
            return Ok(Self::Other(arguments));
        }

        let line = CommandLine::read(flags);

        let starts_member = match &line.subcommand {
            Some(name) if name == "gateway" || name == "grpc-proxy" => {
                let cause = format!("quorate has no '{}'", name.display());
                return Err(Problem::general(cause, "run that command with etcd's binary"));
            }
            Some(name) => name == "serve",
            // Under the name `etcd`, the program starts a member even without flags, as etcd does.
            None => line.has_member_flag || is_etcd,
        };
        if !starts_member {
            return Ok(Self::Other(arguments));
        }

        // clap prints the help, or rejects an unknown argument and suggests a similar one.
        if !line.others.is_empty() {
            let mut arguments = vec![program, "serve".into()];
            arguments.extend(line.others);
            return Ok(Self::Other(arguments));
        }

        if let Some(name) = &line.incomplete {
            let cause = format!("--{name} has no value");
            return Err(Problem::new(name, cause, format!("use --{name}=VALUE")).into_usage_error());
        }

        if line.has_version_flag { Ok(Self::Version) } else { Ok(Self::Member(line)) }
    }
}

/// The arguments after the program's name, sorted by their roles.
#[derive(Debug, Default)]
pub struct CommandLine {
    /// The subcommand. Only the arguments of `serve` are read.
    pub(super) subcommand: Option<OsString>,
    pub(super) settings: Vec<Setting>,
    /// Unknown arguments and requests for help.
    pub(super) others: Vec<OsString>,
    /// The name of the last flag, if its value is missing.
    pub(super) incomplete: Option<String>,
    /// True if a flag applies only to a member, unlike `--log-level`.
    has_member_flag: bool,
    has_version_flag: bool,
}

impl CommandLine {
    /// Reads the flags of etcd and those of `serve`, and the subcommand. Unknown arguments are
    /// collected in `others`.
    pub(super) fn read(arguments: &[OsString]) -> Self {
        let serve = serve_command();
        let mut line = Self::default();

        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            // The flags end here, and a member takes no other arguments.
            if argument == "--" {
                if !rest.as_slice().is_empty() {
                    line.others.push(argument.clone());
                    line.others.extend(rest.cloned());
                }
                break;
            }

            if let Some(flag) = WrittenFlag::parse(argument) {
                line.add_flag(flag, &mut rest, &serve);
            } else if line.subcommand.is_some() || line.has_member_flag {
                line.others.push(argument.clone());
            } else {
                line.subcommand = Some(argument.clone());
                // The remaining arguments belong to another command, and are left to clap.
                if argument != "serve" {
                    break;
                }
            }
        }

        line
    }

    /// Adds a flag. If it needs a value and has none, the next argument in `rest` is its value.
    fn add_flag(
        &mut self,
        flag: WrittenFlag<'_>,
        rest: &mut slice::Iter<'_, OsString>,
        serve: &clap::Command,
    ) {
        let name = flag.name;
        let serve_flag = own_flag(serve, name);
        let is_switch = match (flags::find(name), serve_flag) {
            (Some((flag, _)), _) => flag.kind == Kind::Switch,
            (None, Some(serve_flag)) => serve_flag.is_require_equals_set(),
            (None, None) => return self.add_other_flag(name),
        };

        // The client commands also accept the log's flags and --certs before their name.
        let is_shared = name == "certs" || serve_flag.is_some_and(clap::Arg::is_global_set);
        self.has_member_flag |= !is_shared;

        let value = match flag.value {
            Some(value) => Some(value),
            None if is_switch => Some(OsStr::new("true")),
            None => rest.next().map(OsString::as_os_str),
        };
        match value {
            Some(value) => self.settings.push(Setting::new(name, value, Origin::Flag(name.into()))),
            None => self.incomplete = Some(name.to_owned()),
        }
    }

    /// Adds a flag that is no setting. Its value is dropped, because it may be a secret.
    fn add_other_flag(&mut self, name: &str) {
        match name {
            "version" => self.has_version_flag = true,
            "h" => self.others.push("-h".into()),
            _ => self.others.push(format!("--{name}").into()),
        }
    }
}

/// An argument of the form `-name`, `--name` or `--name=value`.
struct WrittenFlag<'a> {
    name: &'a str,
    value: Option<&'a OsStr>,
}

impl<'a> WrittenFlag<'a> {
    fn parse(argument: &'a OsStr) -> Option<Self> {
        let flag = argument.as_bytes().strip_prefix(b"-")?;
        let flag = flag.strip_prefix(b"-").unwrap_or(flag);

        let mut parts = flag.splitn(2, |byte| *byte == b'=');
        let name = str::from_utf8(parts.next()?).ok()?;
        let value = parts.next().map(OsStr::from_bytes);

        if name.is_empty() { None } else { Some(Self { name, value }) }
    }
}
