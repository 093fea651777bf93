//! The names, usage and help texts of the commands.

use std::fmt::{self, Write as _};

/// The first word of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Stores a value.
    Set,
    /// Reads a value.
    Get,
    /// Removes a key.
    Del,
    /// Adds a number to a key.
    Incr,
    /// Creates a topic.
    Create,
    /// Adds a message to a topic.
    Append,
    /// Removes and returns the oldest message of a topic.
    Pop,
    /// Describes the commands.
    Help,
}

impl Verb {
    /// All verbs, in the order in which `HELP` lists them.
    pub const ALL: [Self; 8] = [
        Self::Set,
        Self::Get,
        Self::Del,
        Self::Incr,
        Self::Create,
        Self::Append,
        Self::Pop,
        Self::Help,
    ];

    /// Returns the verb with this name, ignoring case. The names `put`, `increment`, `send` and
    /// `take` of the command line are also accepted.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let aliases = [
            ("put", Self::Set),
            ("increment", Self::Incr),
            ("send", Self::Append),
            ("take", Self::Pop),
        ];
        let mut names = Self::ALL.map(|verb| (verb.name(), verb)).into_iter().chain(aliases);
        names.find_map(|(known, verb)| known.eq_ignore_ascii_case(name).then_some(verb))
    }

    /// Returns the name in upper case.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Set => "SET",
            Self::Get => "GET",
            Self::Del => "DEL",
            Self::Incr => "INCR",
            Self::Create => "CREATE",
            Self::Append => "APPEND",
            Self::Pop => "POP",
            Self::Help => "HELP",
        }
    }

    /// Returns the syntax of the command.
    #[must_use]
    pub const fn usage(self) -> &'static str {
        match self {
            Self::Set => "SET KEY VALUE",
            Self::Get => "GET KEY",
            Self::Del => "DEL KEY",
            Self::Incr => "INCR KEY [BY]",
            Self::Create => "CREATE TOPIC",
            Self::Append => "APPEND TOPIC MESSAGE",
            Self::Pop => "POP TOPIC",
            Self::Help => "HELP [COMMAND]",
        }
    }

    /// Returns a valid line, for error messages.
    pub(crate) const fn example(self) -> &'static str {
        match self {
            Self::Set => "SET greeting 'hello world'",
            Self::Get => "GET greeting",
            Self::Del => "DEL greeting",
            Self::Incr => "INCR visits 5",
            Self::Create => "CREATE jobs",
            Self::Append => "APPEND jobs 'first job'",
            Self::Pop => "POP jobs",
            Self::Help => "HELP SET",
        }
    }

    /// Returns the expected number of arguments, for error messages.
    pub(crate) const fn arity(self) -> &'static str {
        match self {
            Self::Set | Self::Append => "2 arguments",
            Self::Get | Self::Del | Self::Create | Self::Pop => "1 argument",
            Self::Incr => "1 or 2 arguments",
            Self::Help => "at most 1 argument",
        }
    }

    /// Returns a one-line description.
    #[must_use]
    pub const fn about(self) -> &'static str {
        match self {
            Self::Set => "stores the value under the key",
            Self::Get => "reads the value of the key",
            Self::Del => "removes the key",
            Self::Incr => "adds BY, or 1, to the integer in the key, and shows the sum",
            Self::Create => "creates a topic, a queue of messages",
            Self::Append => "sends a message to the topic",
            Self::Pop => "takes the oldest message from the topic",
            Self::Help => "lists the commands, or describes one",
        }
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Returns the help text for one command, or for all commands.
#[must_use]
pub fn help(about: Option<Verb>) -> String {
    if let Some(verb) = about {
        return format!("{}: {}", verb.usage(), verb.about());
    }

    let mut text = String::new();
    for verb in Verb::ALL {
        // Writing to a string does not fail.
        writeln!(text, "{:<20}  {}", verb.usage(), verb.about()).ok();
    }
    text.push_str("Quote arguments that contain spaces: SET greeting 'hello world'");
    text
}
