//! `member`: lists the members and changes the membership.

use clap::{Args, Subcommand};
use quorate_client::MemberListOptions;
use quorate_client::message::{Member as ApiMember, MemberListResponse, ResponseHeader};
use serde::Serialize;

use super::move_leader::find;
use crate::cli::Session;
use crate::cli::failure::Failure;
use crate::cli::options::ClientOptions;
use crate::cli::output::json::{Header, Id, is_zero};
use crate::cli::output::{Report, Style, Table, line};

const EXAMPLES: &str = "\
Examples:
  quorate member list
  quorate member list -w json --hex

On a terminal the output is a table. In a pipe or with -w simple, each line has these fields: id,
status (started or unstarted), name, peer URLs, client URLs, is learner.";

const ADD_EXAMPLES: &str = "\
Examples:
  quorate member add n4 --peer-urls http://10.0.0.4:2380
  quorate member add n4 --peer-urls http://10.0.0.4:2380 --learner

Prints the settings for the new member, which must start with an empty data directory. The member
becomes a voter automatically once it has caught up. With --learner it remains a learner until you
run 'quorate member promote'. The member also needs its own listen URLs.

With TLS, use an https URL, create the member's folder with 'quorate certs add-member', and start
the member with --certs.";

const REMOVE_EXAMPLES: &str = "\
Examples:
  quorate member remove n2
  quorate member remove 8e9e05c52164694d
  quorate member remove http://10.0.0.4:2380       a member that has never started

The removed member shuts down. Its id and data cannot be reused: to bring the host back, empty its
data directory and add it again. The removal is rejected if too few of the remaining members are
reachable to form a quorum.";

const PROMOTE_EXAMPLES: &str = "\
Examples:
  quorate member promote n4

If the learner has not caught up yet, the request is rejected; retry later.";

const UPDATE_EXAMPLES: &str = "\
Examples:
  quorate member update n2 --peer-urls http://10.0.0.7:2380

The other members switch to the new URLs immediately. Restart the member at the new address.";

/// List, add and remove members
#[derive(Args, Debug)]
pub(crate) struct Member {
    #[command(subcommand)]
    command: MemberCommand,

    #[command(flatten)]
    options: ClientOptions,
}

#[derive(Debug, Subcommand)]
enum MemberCommand {
    /// List the members
    #[command(after_help = EXAMPLES)]
    List {
        #[command(flatten)]
        options: ClientOptions,
    },
    /// Add a member
    #[command(after_help = ADD_EXAMPLES)]
    Add {
        /// Name of the new member
        #[arg(value_name = "NAME")]
        name: String,

        /// Peer URLs of the new member, comma-separated
        #[arg(long, value_name = "URLS", value_delimiter = ',', required = true)]
        peer_urls: Vec<String>,

        /// Add the member as a learner (non-voting)
        #[arg(long)]
        learner: bool,

        #[command(flatten)]
        options: ClientOptions,
    },
    /// Remove a member
    #[command(after_help = REMOVE_EXAMPLES)]
    Remove {
        /// The member's name, its peer URL, or its id in hexadecimal
        #[arg(value_name = "MEMBER")]
        target: String,

        #[command(flatten)]
        options: ClientOptions,
    },
    /// Promote a learner to a voter
    #[command(after_help = PROMOTE_EXAMPLES)]
    Promote {
        /// The member's name, its peer URL, or its id in hexadecimal
        #[arg(value_name = "MEMBER")]
        target: String,

        #[command(flatten)]
        options: ClientOptions,
    },
    /// Change a member's peer URLs
    #[command(after_help = UPDATE_EXAMPLES)]
    Update {
        /// The member's name, its peer URL, or its id in hexadecimal
        #[arg(value_name = "MEMBER")]
        target: String,

        /// New peer URLs of the member, comma-separated
        #[arg(long, value_name = "URLS", value_delimiter = ',', required = true)]
        peer_urls: Vec<String>,

        #[command(flatten)]
        options: ClientOptions,
    },
}

impl Member {
    pub(in crate::cli) fn options(&self) -> ClientOptions {
        let (MemberCommand::List { options }
        | MemberCommand::Add { options, .. }
        | MemberCommand::Remove { options, .. }
        | MemberCommand::Promote { options, .. }
        | MemberCommand::Update { options, .. }) = &self.command;
        options.clone().or(self.options.clone())
    }

    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let client = &session.client;
        match self.command {
            MemberCommand::List { .. } => {
                let response = client.member_list(MemberListOptions::new()).await?;
                session.print(&Members { response })
            }
            MemberCommand::Add { name, peer_urls, learner, .. } => {
                let added = client.member_add(&peer_urls, learner).await?;
                let member = added.member.unwrap_or_default();
                session.print(&Done {
                    id: member.id,
                    what: "added to",
                    start_with: Some(start_with(&name, &member, &added.members)),
                    header: added.header,
                    member: Some(member),
                    members: added.members,
                })
            }
            MemberCommand::Remove { target, .. } => {
                let id = id_of(session, &target).await?;
                let done = client.member_remove(id).await?;
                session.print(&Done::new(id, "removed from", done.header, done.members))
            }
            MemberCommand::Promote { target, .. } => {
                let id = id_of(session, &target).await?;
                let done = client.member_promote(id).await?;
                session.print(&Done::new(id, "promoted in", done.header, done.members))
            }
            MemberCommand::Update { target, peer_urls, .. } => {
                let id = id_of(session, &target).await?;
                let done = client.member_update(id, &peer_urls).await?;
                session.print(&Done::new(id, "updated in", done.header, done.members))
            }
        }
    }
}

/// Returns the id of the member with this name, peer URL or id.
async fn id_of(session: &Session, target: &str) -> Result<u64, Failure> {
    let members = session.client.member_list(MemberListOptions::new()).await?.members;
    find(&members, target)
}

/// Returns the environment variables with which to start a new member.
fn start_with(name: &str, new: &ApiMember, members: &[ApiMember]) -> String {
    let mut cluster = Vec::new();
    for member in members.iter().filter(|member| member.id != new.id) {
        // A member has no name before its first start, so use its id instead.
        let known =
            if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() };
        cluster.extend(member.peer_ur_ls.iter().map(|url| format!("{known}={url}")));
    }
    cluster.extend(new.peer_ur_ls.iter().map(|url| format!("{name}={url}")));
    format!(
        "QUORATE_NAME=\"{name}\"\nQUORATE_INITIAL_CLUSTER=\"{}\"\n\
         QUORATE_INITIAL_ADVERTISE_PEER_URLS=\"{}\"\nQUORATE_INITIAL_CLUSTER_STATE=\"existing\"",
        cluster.join(","),
        new.peer_ur_ls.join(","),
    )
}

/// The result of a membership change.
struct Done {
    id: u64,
    /// The verb phrase for the output, such as "added to".
    what: &'static str,
    /// The environment variables with which to start an added member.
    start_with: Option<String>,
    header: Option<ResponseHeader>,
    /// The added member.
    member: Option<ApiMember>,
    members: Vec<ApiMember>,
}

impl Done {
    fn new(
        id: u64,
        what: &'static str,
        header: Option<ResponseHeader>,
        members: Vec<ApiMember>,
    ) -> Self {
        Self { id, what, start_with: None, header, member: None, members }
    }
}

/// etcd's response to a membership change.
#[derive(Serialize)]
struct DoneJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    header: Option<Header>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<MemberJson>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    members: Vec<MemberJson>,
}

impl Report for Done {
    type Json = DoneJson;

    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        let cluster = self.header.as_ref().map_or(0, |header| header.cluster_id);
        let text = format!("Member {:x} {} cluster {cluster:x}", self.id, self.what);
        line(out, text.as_bytes(), Style::Plain);
        if let Some(settings) = &self.start_with {
            line(out, b"", Style::Plain);
            line(out, settings.as_bytes(), Style::Plain);
        }
    }

    fn json(&self, style: Style) -> DoneJson {
        DoneJson {
            header: Header::of(self.header.as_ref(), style),
            member: self.member.as_ref().map(|member| MemberJson::of(member, style)),
            members: self.members.iter().map(|member| MemberJson::of(member, style)).collect(),
        }
    }

    fn table(&self, _: Style) -> Option<Table> {
        None
    }
}

/// The result of `member list`.
struct Members {
    response: MemberListResponse,
}

/// etcd's `MemberListResponse`.
#[derive(Serialize)]
pub(super) struct MembersJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    header: Option<Header>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    members: Vec<MemberJson>,
}

/// etcd's `Member`.
#[derive(Serialize)]
struct MemberJson {
    #[serde(rename = "ID", skip_serializing_if = "is_zero")]
    id: Id,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: String,
    #[serde(rename = "peerURLs", skip_serializing_if = "Vec::is_empty")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs", skip_serializing_if = "Vec::is_empty")]
    client_urls: Vec<String>,
    #[serde(rename = "isLearner", skip_serializing_if = "is_zero")]
    is_learner: bool,
}

impl MemberJson {
    fn of(member: &ApiMember, style: Style) -> Self {
        Self {
            id: Id::of(member.id, style),
            name: member.name.clone(),
            peer_urls: member.peer_ur_ls.clone(),
            client_urls: member.client_ur_ls.clone(),
            is_learner: member.is_learner,
        }
    }
}

/// Returns the table cells of a member, in column order.
fn cells(member: &ApiMember) -> [String; 6] {
    let state = if member.name.is_empty() { "unstarted" } else { "started" };
    [
        format!("{:x}", member.id),
        state.to_owned(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}

impl Report for Members {
    type Json = MembersJson;

    const IS_TABLE_ON_TERMINAL: bool = true;

    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        for member in &self.response.members {
            line(out, cells(member).join(", ").as_bytes(), Style::Plain);
        }
    }

    fn json(&self, style: Style) -> MembersJson {
        MembersJson {
            header: Header::of(self.response.header.as_ref(), style),
            members: self
                .response
                .members
                .iter()
                .map(|member| MemberJson::of(member, style))
                .collect(),
        }
    }

    fn table(&self, _: Style) -> Option<Table> {
        let heading = ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
        let mut table = Table::new(heading);
        for member in &self.response.members {
            table.row(cells(member));
        }
        Some(table)
    }
}
