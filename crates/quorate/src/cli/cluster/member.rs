//! `member`: lists the members and changes the membership.

use clap::Subcommand;
use quorate_client::message::{
    Member as ApiMember, MemberAddResponse, MemberListResponse, ResponseHeader,
};
use quorate_client::{Client, MemberAddOptions, MemberListOptions};
use quorate_net::is_tls_url;
use serde::Serialize;

use super::lookup::{self, find};
use crate::cli::failure::Failure;
use crate::cli::output::json::Object;
use crate::cli::output::{Outcome, Report, Style, Table, text};
use crate::cli::session::Session;
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate member list
  quorate member list -w json --hex

On a terminal the output is a table. In a pipe or with -w simple, each line has these fields: id,
status (started or unstarted), name, peer URLs, client URLs, is learner.";

const SHOW_EXAMPLES: &str = "\
Examples:
  quorate member show n2
  quorate member show http://10.0.0.4:2380 -w json

Exit status: 0 if the cluster has this member, 3 if it does not, 1 if the cluster does not answer.";

/// The exit status of `member show` for a member that does not exist.
const NOT_A_MEMBER: u8 = 3;

const ADD_EXAMPLES: &str = "\
Examples:
  quorate member add n4 --peer-urls http://10.0.0.4:2380
  quorate member add n4 --peer-urls http://10.0.0.4:2380 --learner

Prints the settings for the new member, which must start with an empty data directory. The member
becomes a voter automatically once it has caught up. With --learner it remains a learner until you
run 'quorate member promote'. The member also needs its own listen URLs, and the settings that
all members share, such as --backup-url. 'quorate serve --join' adds and starts a member at once.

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
#[derive(Debug, Subcommand)]
pub(crate) enum Member {
    /// List the members
    #[command(after_help = EXAMPLES)]
    List,
    /// Show one member, or report that it does not exist
    #[command(hide = true, after_help = SHOW_EXAMPLES)]
    Show {
        /// The member's name, its peer URL, or its id in hexadecimal
        #[arg(value_name = "MEMBER")]
        target: String,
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
    },
    /// Remove a member
    #[command(after_help = REMOVE_EXAMPLES)]
    Remove {
        /// The member's name, its peer URL, or its id in hexadecimal
        #[arg(value_name = "MEMBER")]
        target: String,
    },
    /// Promote a learner to a voter
    #[command(after_help = PROMOTE_EXAMPLES)]
    Promote {
        /// The member's name, its peer URL, or its id in hexadecimal
        #[arg(value_name = "MEMBER")]
        target: String,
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
    },
}

impl Member {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let client = &session.client;
        let style = session.printer.style;

        let outcome = match self {
            Self::List => {
                let list = client.member_list(MemberListOptions::new()).await?;
                return session.print(&list);
            }
            Self::Show { target } => {
                let mut list = client.member_list(MemberListOptions::new()).await?;
                let found = find(&list.members, &target);
                let id = found.map_err(|failure| failure.with_code(NOT_A_MEMBER))?;
                list.members.retain(|member| member.id == id);
                return session.print(&list);
            }
            Self::Add { name, peer_urls, learner } => {
                let options = MemberAddOptions::new().name(&name);
                let options = if learner { options.learner() } else { options };
                let response = client.member_add(&peer_urls, options).await?;
                warn_of_clear_text(&peer_urls, &response.members);
                added(&name, response, style)
            }
            Self::Remove { target } => {
                let id = resolve(client, &target).await?;
                let response = client.member_remove(id).await?;
                changed(id, "removed from", response.header, &response.members, style)
            }
            Self::Promote { target } => {
                let id = resolve(client, &target).await?;
                let response = client.member_promote(id).await?;
                changed(id, "promoted in", response.header, &response.members, style)
            }
            Self::Update { target, peer_urls } => {
                let id = resolve(client, &target).await?;
                let response = client.member_update(id, &peer_urls).await?;
                warn_of_clear_text(&peer_urls, &response.members);
                changed(id, "updated in", response.header, &response.members, style)
            }
        };

        session.print(&outcome)
    }
}

/// Warns if a member has received only `urls` in clear text, although other members use TLS.
fn warn_of_clear_text(urls: &[String], members: &[ApiMember]) {
    let has_tls = |urls: &[String]| urls.iter().any(|url| is_tls_url(url));
    if !has_tls(urls) && members.iter().any(|member| has_tls(&member.peer_ur_ls)) {
        note(
            "Warning: the peer URL selects clear text, but other members use TLS. They may refuse \
             a member without a certificate. Set an https URL with 'quorate member update'.",
        );
    }
}

/// Returns the id of the current member that has this name, peer URL or id.
async fn resolve(client: &Client, target: &str) -> Result<u64, Failure> {
    let list = client.member_list(MemberListOptions::new()).await?;
    find(&list.members, target)
}

/// Returns the outcome of `member add`, which includes the settings for the new member.
fn added(name: &str, response: MemberAddResponse, style: Style) -> Outcome {
    let member = response.member.unwrap_or_default();
    let lines = [
        describe(member.id, "added to", response.header),
        String::new(),
        start_variables(name, &member, &response.members),
    ];

    Outcome::new(response.header, lines)
        .field("member", json(&member, style))
        .optional("members", json_list(&response.members, style))
}

/// Returns the outcome of a change to the existing member `id`.
fn changed(
    id: u64,
    change: &str,
    header: Option<ResponseHeader>,
    members: &[ApiMember],
    style: Style,
) -> Outcome {
    Outcome::new(header, [describe(id, change, header)])
        .optional("members", json_list(members, style))
}

/// Describes a membership change. `change` is a verb phrase, such as "added to".
fn describe(id: u64, change: &str, header: Option<ResponseHeader>) -> String {
    format!("Member {id:x} {change} cluster {:x}", header.unwrap_or_default().cluster_id)
}

/// Returns the environment variables with which to start a new member.
fn start_variables(name: &str, new: &ApiMember, members: &[ApiMember]) -> String {
    let mut cluster = Vec::new();
    for member in members.iter().filter(|member| member.id != new.id) {
        let member_name = lookup::name(members, member.id);
        cluster.extend(member.peer_ur_ls.iter().map(|url| format!("{member_name}={url}")));
    }

    // The cluster learns the new member's name only at its first start.
    cluster.extend(new.peer_ur_ls.iter().map(|url| format!("{name}={url}")));

    format!(
        "QUORATE_NAME=\"{name}\"\n\
         QUORATE_INITIAL_CLUSTER=\"{}\"\n\
         QUORATE_INITIAL_ADVERTISE_PEER_URLS=\"{}\"\n\
         QUORATE_INITIAL_CLUSTER_STATE=\"existing\"",
        cluster.join(","),
        new.peer_ur_ls.join(","),
    )
}

/// Returns etcd's `Member`.
fn json(member: &ApiMember, style: Style) -> Object {
    Object::new()
        .id("ID", member.id, style)
        .optional("name", &member.name)
        .optional("peerURLs", &member.peer_ur_ls)
        .optional("clientURLs", &member.client_ur_ls)
        .optional("isLearner", member.is_learner)
}

fn json_list(members: &[ApiMember], style: Style) -> Vec<Object> {
    members.iter().map(|member| json(member, style)).collect()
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

impl Report for MemberListResponse {
    const IS_TABLE_ON_TERMINAL: bool = true;

    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        for member in &self.members {
            text(out, cells(member).join(", "));
        }
    }

    fn json(&self, style: Style) -> impl Serialize {
        Object::response(self.header, style).optional("members", json_list(&self.members, style))
    }

    fn table(&self, _: Style) -> Option<Table> {
        let heading = ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
        Some(Table::new(heading, self.members.iter().map(cells)))
    }
}
