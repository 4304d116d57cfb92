//! `minijob operator member`: lists, revokes and reinstates cluster members.

use proto::api::cluster::{ListMembers, ReinstateMember, RevokeMember};
use proto::view::MemberView;

use crate::api_client;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Tone, cells};

const EXAMPLES: &str = "\
Examples:
  minijob operator member list
  minijob operator member revoke vm7     Revoke a lost or compromised member
  minijob operator member reinstate vm7  Undo the revocation

All servers immediately reject a revoked member and close its connections.
A server is removed from the cluster before it is revoked.

A host can enroll again under a new ID while it has a valid join token or the
cluster key. Check `minijob join-token list`. If the host ran a server, also run
`minijob operator key rotate`.";

#[derive(Debug, clap::Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum MemberCommand {
    /// List all servers and agents, including revoked and purged ones
    List,
    /// Revoke the cluster access of a server or an agent
    Revoke(MemberArg),
    /// Reinstate a revoked server or agent
    ///
    /// An agent reconnects automatically. A server must rejoin with an empty data directory.
    Reinstate(MemberArg),
}

#[derive(Debug, clap::Args)]
pub struct MemberArg {
    /// Member name or ID
    #[arg(value_name = "MEMBER")]
    pub member: String,
}

pub(super) fn main(command: &MemberCommand, global: &Global) -> Result<Exit, Failure> {
    match command {
        MemberCommand::List => list(global),
        MemberCommand::Revoke(MemberArg { member }) => revoke(member, global),
        MemberCommand::Reinstate(MemberArg { member }) => reinstate(member, global),
    }
}

fn list(global: &Global) -> Result<Exit, Failure> {
    api_client::fetch(global, &ListMembers {})?.print(global, |out, members| {
        out.table(&["MEMBER", "ROLE", "ID", "STATE"], members.items.iter().map(row))
    })
}

fn row(member: &MemberView) -> Vec<Cell> {
    let (tone, state) = match member {
        MemberView { revoked: true, purged: true, .. } => (Tone::Bad, "revoked, purged"),
        MemberView { revoked: true, .. } => (Tone::Bad, "revoked"),
        MemberView { purged: true, .. } => (Tone::Dim, "purged"),
        MemberView { registered: false, .. } => (Tone::Warn, "not registered"),
        _ => (Tone::Plain, "member"),
    };
    cells![Cell::strong(&member.name), member.role, member.id, Cell::toned(tone, state)]
}

fn revoke(member: &str, global: &Global) -> Result<Exit, Failure> {
    let result = api_client::send(global, &RevokeMember { name: member.to_owned() })?;
    let summary = if result.changed {
        format!(
            "{member}: revoked; stop it, and run `minijob operator key rotate` if its host had the cluster key"
        )
    } else {
        format!("{member}: nothing changed, already revoked")
    };
    Out::new(global).report(&result, &summary)
}

fn reinstate(member: &str, global: &Global) -> Result<Exit, Failure> {
    let result = api_client::send(global, &ReinstateMember { name: member.to_owned() })?;
    let summary = if result.changed {
        format!(
            "{member}: reinstated; an agent reconnects automatically unless it was purged, and a server must rejoin with an empty data directory"
        )
    } else {
        format!("{member}: nothing changed, it was not revoked")
    };
    Out::new(global).report(&result, &summary)
}
