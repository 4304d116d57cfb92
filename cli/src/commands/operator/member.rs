//! `minijob operator member`: lists, revokes and reinstates cluster members.

use proto::view::{MemberList, MemberView};
use proto::wire::v1;

use crate::api_client::read::parse_document;
use crate::api_client::{Client, Servers};
use crate::commands::write_result;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Table, Tone};
use crate::runtime;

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

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    pub command: MemberCommand,
}

#[derive(Debug, clap::Subcommand)]
pub enum MemberCommand {
    /// List all servers and agents, including revoked ones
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

pub(super) fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    match &args.command {
        MemberCommand::List => list(global),
        MemberCommand::Revoke(MemberArg { member }) => revoke(member, global),
        MemberCommand::Reinstate(MemberArg { member }) => reinstate(member, global),
    }
}

fn list(global: &Global) -> Result<Exit, Failure> {
    let call =
        |mut client: Client| async move { client.list_members(v1::ListMembersRequest::default()).await };
    let mut out = Out::new(global);
    let document = runtime::single_threaded(async { Ok(Servers::new(global)?.call(call).await?) })?;
    let members = parse_document::<MemberList>(document)?;
    if out.json {
        out.write_raw_json(&members.raw)?;
        return Ok(Exit::SUCCESS);
    }
    let mut table = Table::new(&out, &["MEMBER", "ROLE", "ID", "STATE"]);
    for member in &members.view.items {
        let (tone, state) = state(member);
        table.row(vec![
            Cell::toned(Tone::Strong, &member.name),
            member.role.as_str().into(),
            member.id.to_string().into(),
            Cell::toned(tone, &state),
        ]);
    }
    out.line(&table.render())?;
    Ok(Exit::SUCCESS)
}

fn state(member: &MemberView) -> (Tone, String) {
    match member.revoked {
        false => (Tone::Plain, "member".to_owned()),
        true => (Tone::Bad, "revoked".to_owned()),
    }
}

fn revoke(member: &str, global: &Global) -> Result<Exit, Failure> {
    let request =
        v1::RevokeMemberRequest { request_id: write_result::request_id(), member: member.to_owned() };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.revoke_member(request).await }
    };
    let mut out = Out::new(global);
    let reply = runtime::single_threaded(async { Ok(Servers::new(global)?.call(call).await?) })?;
    let result = write_result::parse_reply(&reply)?;
    let summary = if result.changed {
        format!(
            "{member}: revoked; stop it, and run `minijob operator key rotate` if its host had the cluster key"
        )
    } else {
        format!("{member}: nothing changed, already revoked")
    };
    write_result::show(&mut out, &result, None, &summary)
}

fn reinstate(member: &str, global: &Global) -> Result<Exit, Failure> {
    let request =
        v1::ReinstateMemberRequest { request_id: write_result::request_id(), member: member.to_owned() };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.reinstate_member(request).await }
    };
    let mut out = Out::new(global);
    let reply = runtime::single_threaded(async { Ok(Servers::new(global)?.call(call).await?) })?;
    let result = write_result::parse_reply(&reply)?;
    let summary = if result.changed {
        format!(
            "{member}: reinstated; an agent reconnects automatically, and a server must rejoin with an empty data directory"
        )
    } else {
        format!("{member}: nothing changed, it was not revoked")
    };
    write_result::show(&mut out, &result, None, &summary)
}
