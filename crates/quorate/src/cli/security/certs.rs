//! `quorate certs`, which manages a directory of certificates without contacting a member.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand, ValueEnum, value_parser};
use quorate_tls::pki::{Directory, Listing, ROOT, Step};
use quorate_tls::{EXPIRY_WARNING, Error};
use serde::Serialize;

use crate::cli::failure::Failure;
use crate::cli::options::ClientOptions;
use crate::cli::output::{Report, Style, Table, text};

/// The next step after a change of existing folders.
const COPY_HINT: &str = "Copy the folders to their hosts; members reload them without a restart.";

/// The arguments of `quorate certs`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorate certs create n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3
  quorate serve --name n1 --certs certs/n1 …      run a member with mutual TLS
  quorate --certs certs/root put greeting hello   connect as the first client
  quorate certs add-client alice                  create certs/alice for the user alice
  quorate certs renew                             renew all certificates")]
pub(crate) struct Certs {
    /// Directory with the CAs, and a folder for each member and client
    #[arg(long, default_value = "certs", global = true)]
    dir: PathBuf,

    /// Print JSON
    #[arg(long, global = true)]
    json: bool,

    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create the CAs, a folder for each member, and the client root
    #[command(after_help = "\
Examples:
  quorate certs create n1=10.0.0.1,n1.example.com n2=10.0.0.2 n3=10.0.0.3
  quorate certs create n1 n2 n3                   for a cluster on this machine")]
    Create {
        /// Members, each with the DNS names and IP addresses in its URLs
        #[arg(value_name = "NAME[=HOST,…]", required = true)]
        members: Vec<String>,
        #[command(flatten)]
        lifetime: Lifetime,
    },
    /// Create the folder of another member
    #[command(after_help = "Examples:\n  quorate certs add-member n4=10.0.0.4,n4.example.com")]
    AddMember {
        /// The member, with the DNS names and IP addresses in its URLs
        #[arg(value_name = "NAME[=HOST,…]")]
        member: String,
        #[command(flatten)]
        lifetime: Lifetime,
    },
    /// Create the folder of another client
    #[command(after_help = "Examples:\n  quorate certs add-client alice --days 90")]
    AddClient {
        /// The user that the client acts as
        name: String,
        #[command(flatten)]
        lifetime: Lifetime,
    },
    /// Replace certificates with ones that expire later
    #[command(after_help = "Examples:\n  quorate certs renew\n  quorate certs renew n1 --new-keys")]
    Renew {
        /// Members and clients [default: all that are not revoked]
        names: Vec<String>,
        /// Replace the keys too
        #[arg(long)]
        new_keys: bool,
        #[command(flatten)]
        lifetime: Lifetime,
    },
    /// Revoke all certificates of a member or client, including earlier ones
    #[command(after_help = "Examples:\n  quorate certs revoke alice")]
    Revoke {
        /// The member or client
        name: String,
    },
    /// List the certificates with their hosts and expiry
    #[command(after_help = "Examples:\n  quorate certs show --json")]
    Show,
    /// Replace the CAs in three steps, while the cluster runs
    #[command(after_help = "\
Examples (copy the folders to their hosts after each step):
  quorate certs rotate-ca begin
  quorate certs rotate-ca switch
  quorate certs rotate-ca finish")]
    RotateCa {
        /// The next step
        step: StepName,
        #[command(flatten)]
        lifetime: Lifetime,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum StepName {
    /// Create new CAs, and trust them beside the old ones
    Begin,
    /// Renew all certificates with the new CAs
    Switch,
    /// Stop trusting the old CAs, and delete their keys
    Finish,
}

impl StepName {
    /// Describes the effect of this step, once it is complete.
    fn result(self) -> &'static str {
        match self {
            Self::Begin => "Added the new CAs",
            Self::Switch => "Renewed all certificates",
            Self::Finish => "Removed the old CAs",
        }
    }

    /// Returns the argument that selects the following step, if there is one.
    fn next_name(self) -> Option<&'static str> {
        match self {
            Self::Begin => Some("switch"),
            Self::Switch => Some("finish"),
            Self::Finish => None,
        }
    }
}

impl From<StepName> for Step {
    fn from(name: StepName) -> Self {
        match name {
            StepName::Begin => Self::Begin,
            StepName::Switch => Self::Switch,
            StepName::Finish => Self::Finish,
        }
    }
}

#[derive(Args, Debug)]
struct Lifetime {
    /// Days until the new certificates expire; they never outlast their CA
    #[arg(long, default_value_t = 365, value_parser = value_parser!(u64).range(1..=3650))]
    days: u64,
}

impl Lifetime {
    fn duration(&self) -> Duration {
        Duration::from_hours(self.days * 24)
    }
}

impl Certs {
    pub(in crate::cli) fn run(&self, options: ClientOptions) -> Result<(), Failure> {
        let message = self.change().map_err(Failure::new)?;

        let directory = Directory::open(&self.dir).map_err(Failure::new)?;
        let listings = directory.list().map_err(Failure::new)?;
        let certificates = listings.into_iter().map(Row::new).collect();

        let printer = options.with_json(self.json).printer();
        printer.print(&Summary { message, certificates })
    }

    /// Makes the requested change, and returns its description with the next step.
    fn change(&self) -> Result<Option<String>, Error> {
        let message = match &self.action {
            Action::Show => return Ok(None),
            Action::Create { members, lifetime } => self.create(members, lifetime.duration())?,
            Action::AddMember { member, lifetime } => {
                self.add_member(member, lifetime.duration())?
            }
            Action::AddClient { name, lifetime } => self.add_client(name, lifetime.duration())?,
            Action::Renew { names, new_keys, lifetime } => {
                Directory::open(&self.dir)?.renew(names, lifetime.duration(), *new_keys)?;
                format!("Renewed the certificates.\n{COPY_HINT}")
            }
            Action::Revoke { name } => {
                Directory::open(&self.dir)?.revoke(name)?;
                format!("Added {name} to the revocation lists in all folders.\n{COPY_HINT}")
            }
            Action::RotateCa { step, lifetime } => self.rotate(*step, lifetime.duration())?,
        };

        Ok(Some(message))
    }

    /// Creates the directory for these members, and returns the instructions for its use.
    fn create(&self, members: &[String], lifetime: Duration) -> Result<String, Error> {
        let members: Vec<_> = members.iter().map(|member| parse_member(member)).collect();
        Directory::create(&self.dir, &members, lifetime)?;

        let ca_folder = self.folder("ca");
        let serve_commands: String =
            members.iter().map(|(name, _)| self.serve_command(name) + "\n").collect();
        let client_command = self.client_command(ROOT);

        Ok(format!(
            "Created the certificates. Keep {ca_folder} secret, and back it up.\n\
             Copy each member's folder to its host, and use https:// in all URLs:\n\
             {serve_commands}Then connect as {ROOT}:\n{client_command}"
        ))
    }

    /// Creates the folder of a member, and returns the instructions for its use.
    fn add_member(&self, member: &str, lifetime: Duration) -> Result<String, Error> {
        let (name, hosts) = parse_member(member);
        Directory::open(&self.dir)?.add_member(&name, &hosts, lifetime)?;

        let next =
            "Copy it to its host, add the member to the cluster, and start it with that folder";
        Ok(format!("Created {}. {next}:\n{}", self.folder(&name), self.serve_command(&name)))
    }

    /// Creates the folder of a client, and returns the instructions for its use.
    fn add_client(&self, name: &str, lifetime: Duration) -> Result<String, Error> {
        Directory::open(&self.dir)?.add_client(name, lifetime)?;

        let folder = self.folder(name);
        let command = self.client_command(name);
        Ok(format!("Created {folder}, which acts as the user {name}:\n{command}"))
    }

    /// Runs one step of the replacement of the CAs, and returns its description.
    fn rotate(&self, step: StepName, lifetime: Duration) -> Result<String, Error> {
        Directory::open(&self.dir)?.rotate(step.into(), lifetime)?;

        let result = step.result();
        match step.next_name() {
            Some(next) => Ok(format!(
                "{result}.\n{COPY_HINT}\n\
                 Once all members and clients use them, run the step '{next}'."
            )),
            None => Ok(format!("{result}.\n{COPY_HINT}")),
        }
    }

    /// Returns the path of a folder in the directory, for a message.
    fn folder(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    /// Returns an example of the command that starts this member.
    fn serve_command(&self, member: &str) -> String {
        format!("  quorate serve --name {member} --certs {} …", self.folder(member))
    }

    /// Returns an example of a command that connects as this client.
    fn client_command(&self, client: &str) -> String {
        format!("  quorate --certs {} get KEY", self.folder(client))
    }
}

/// Parses `NAME[=HOST,…]` into the name and the hosts.
fn parse_member(text: &str) -> (String, Vec<String>) {
    match text.split_once('=') {
        Some((name, hosts)) => (name.to_owned(), hosts.split(',').map(str::to_owned).collect()),
        None => (text.to_owned(), Vec::new()),
    }
}

/// The description of a change, and the certificates after it.
#[derive(Serialize)]
struct Summary {
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    certificates: Vec<Row>,
}

/// One certificate in the output.
#[derive(Serialize)]
struct Row {
    name: String,
    file: String,
    serial: String,
    hosts: Vec<String>,
    expires: String,
    state: &'static str,
}

impl Row {
    fn new(Listing { name, file, certificate, is_revoked }: Listing) -> Self {
        let state = match certificate.not_after().duration_since(SystemTime::now()) {
            _ if is_revoked => "revoked",
            Err(_) => "expired",
            Ok(left) if left <= EXPIRY_WARNING => "expiring",
            Ok(_) => "valid",
        };

        Self {
            name,
            file: file.display().to_string(),
            serial: certificate.serial(),
            hosts: certificate.hosts(),
            expires: humantime::format_rfc3339_seconds(certificate.not_after()).to_string(),
            state,
        }
    }

    fn cells(&self) -> [String; 4] {
        [self.file.clone(), self.state.into(), self.expires.clone(), self.hosts.join(" ")]
    }
}

impl Report for Summary {
    const IS_TABLE_ON_TERMINAL: bool = true;

    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        if let Some(message) = &self.message {
            text(out, message);
            return;
        }

        let rows: Vec<_> = self.certificates.iter().map(|row| row.cells().join(", ")).collect();
        text(out, rows.join("\n"));
    }

    fn json(&self, _: Style) -> impl Serialize {
        self
    }

    fn table(&self, _: Style) -> Option<Table> {
        // After a change, the message with the next step replaces the list.
        if self.message.is_some() {
            return None;
        }

        let rows = self.certificates.iter().map(Row::cells);
        Some(Table::new(["FILE", "STATE", "EXPIRES", "HOSTS"], rows))
    }
}
