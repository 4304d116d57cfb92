//! `minijob server members`: lists the servers and reports on the quorum.

use proto::view::ServerView;
use server_core::membership::recovery::RECOVERY_ADVICE;

use crate::api_client::{read, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Tone, cells};

#[derive(Debug, clap::Subcommand)]
pub enum ServerCommand {
    /// List the servers with their roles and quorum status
    Members,
}

/// Runs the command. Exits with code 1 if the cluster has no quorum.
pub fn main(global: &Global) -> Result<Exit, Failure> {
    let servers = with_servers(global, async |servers| Ok(read::servers(&servers).await?))?;
    let warning = quorum_warning(&servers.view.items);
    let exit = if matches!(warning, Some((Tone::Bad, _))) { Exit::FAILED } else { Exit::SUCCESS };
    servers.print(global, |out, list| show(out, &list.items, warning))?;
    Ok(exit)
}

fn show(out: &mut Out, servers: &[ServerView], warning: Option<(Tone, String)>) -> Result<(), Failure> {
    let bootstrapping = servers.iter().all(|server| !server.voter);
    let rows = servers.iter().map(|server| {
        let (tone, role) = role(server, bootstrapping);
        let lag = server.lag.map_or_else(String::new, |lag| lag.to_string());
        let version = server.version.as_ref().map_or("", |version| &version.version);
        cells![Cell::strong(&server.name), server.id, &server.address, Cell::toned(tone, role), lag, version]
    });
    out.table(&["SERVER", "ID", "ADDRESS", "ROLE", "LAG", "VERSION"], rows)?;
    warning.map_or(Ok(()), |(tone, text)| out.toned(tone, &text))
}

/// Returns a server's role. `bootstrapping` means that there are no voters yet.
fn role(server: &ServerView, bootstrapping: bool) -> (Tone, &'static str) {
    match server {
        _ if bootstrapping => (Tone::Warn, "bootstrapping"),
        ServerView { reachable: false, .. } => (Tone::Bad, "unreachable"),
        ServerView { leader: true, .. } => (Tone::Good, "leader"),
        ServerView { voter: false, .. } => (Tone::Warn, "learner"),
        _ => (Tone::Plain, "follower"),
    }
}

/// Describes the state of the quorum if any voter is unreachable.
pub(super) fn quorum_warning(servers: &[ServerView]) -> Option<(Tone, String)> {
    let voters: Vec<&ServerView> = servers.iter().filter(|server| server.voter).collect();
    let missing: Vec<&str> =
        voters.iter().filter(|server| !server.reachable).map(|server| server.name.as_str()).collect();
    let (total, reachable) = (voters.len(), voters.len() - missing.len());
    let majority = total / 2 + 1;
    if missing.is_empty() {
        return None;
    }
    let missing = missing.join(", ");
    if reachable < majority {
        let text = format!(
            "no quorum: {reachable} of {total} servers are reachable and {majority} are needed. Tasks keep running unless they are fenced, but no changes are possible. Bring {missing} back online; {RECOVERY_ADVICE}."
        );
        return Some((Tone::Bad, text));
    }
    let spare = reachable - majority;
    let text = if spare == 0 {
        format!(
            "quorum at risk: {reachable} of {total} servers are reachable, and the cluster cannot survive another failure. Bring {missing} back online, or run `minijob operator \
             raft remove NAME` and start an empty replacement server with --join."
        )
    } else {
        format!("cannot reach {missing}; the cluster keeps its quorum if up to {spare} more fail")
    };
    Some((Tone::Warn, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(reachability: &[bool]) -> Vec<ServerView> {
        let server = |(number, reachable): (usize, &bool)| ServerView {
            id: proto::ids::ServerId(number as u64),
            name: format!("s{number}"),
            address: String::new(),
            leader: false,
            voter: true,
            reachable: *reachable,
            lag: None,
            version: None,
            free_disk: None,
            data_dir: None,
            snapshot_failure: None,
            state_digest: None,
            certificate_expires_at: None,
            clock_offset_ms: None,
        };
        reachability.iter().enumerate().map(server).collect()
    }

    #[test]
    fn warns_when_quorum_is_lost_or_at_risk() {
        let warning = |reachability: &[bool]| quorum_warning(&servers(reachability)).map(|(_, text)| text);
        assert_eq!(warning(&[true]), None);
        assert_eq!(warning(&[true, true, true]), None);
        assert!(warning(&[true, true, false]).is_some_and(|text| text.starts_with("quorum at risk: 2 of 3")));
        assert!(warning(&[true, false, false]).is_some_and(|text| text.starts_with("no quorum: 1 of 3")));
        assert!(
            warning(&[true, true, true, true, false]).is_some_and(|text| text.contains("up to 1 more fail"))
        );
    }

    #[test]
    fn non_voter_is_bootstrapping_until_cluster_exists() {
        let mut list = servers(&[true, true]);
        list[0].voter = false;
        assert_eq!(role(&list[0], false).1, "learner");
        assert_eq!(role(&list[0], true).1, "bootstrapping");
        assert_eq!(role(&list[1], false).1, "follower");
    }

    #[test]
    fn learners_do_not_count_toward_quorum() {
        let mut servers = servers(&[true, true, true, false]);
        servers[3].voter = false;
        assert_eq!(quorum_warning(&servers), None);
    }
}
