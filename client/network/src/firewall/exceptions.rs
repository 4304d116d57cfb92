//! Lets redirected connections pass the host's own firewall, such as ufw.
//!
//! A packet must be accepted by every table, so the exception has to be in the chains of that firewall. It matches only
//! the connections that were redirected to the ports of the network process.

use std::io;

use super::command::{nft, run};
use super::rules::TABLE;

/// Marks the rules that this module manages.
const COMMENT: &str = "minijob-names";

/// Makes the host's input and output chains accept the redirects to `ports`, and removes exceptions for other ports.
///
/// # Errors
/// Contains the first command that failed. The other chains are still updated.
pub(super) async fn update(ports: &[u16]) -> io::Result<()> {
    let mut outcome = update_iptables("INPUT", ports).await.and(update_iptables("OUTPUT", ports).await);
    for chain in filter_chains(&run("nft list chains", "").await?) {
        outcome = outcome.and(update_nftables(&chain, ports).await);
    }
    outcome
}

async fn update_iptables(chain: &str, ports: &[u16]) -> io::Result<()> {
    let listing = match run(&format!("iptables -w -S {chain}"), "").await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        listing => listing?,
    };

    for change in iptables_changes(&listing, chain, ports) {
        let command = format!("iptables -w {change}");
        run(&command, "").await.map_err(|error| with_command(&error, &command))?;
    }
    Ok(())
}

/// Returns the arguments of the `iptables` commands that add the missing exceptions and delete the stale ones.
fn iptables_changes(listing: &str, chain: &str, ports: &[u16]) -> Vec<String> {
    let rule = |port| {
        format!(
            "{chain} -m conntrack --ctstate DNAT --ctreplsrcport {port} -m comment --comment {COMMENT} -j ACCEPT"
        )
    };

    let (own, others): (Vec<&str>, Vec<&str>) = listing.lines().partition(|line| line.contains(COMMENT));
    let can_block = others.iter().any(|line| !line.starts_with('#') && !line.ends_with(" ACCEPT"));
    let wanted: Vec<String> = if can_block { ports.iter().map(rule).collect() } else { Vec::new() };
    let own: Vec<String> = own.iter().map(|line| line.trim_start_matches("-A ").replace('"', "")).collect();

    let insertions = wanted.iter().filter(|rule| !own.contains(rule)).map(|rule| format!("-I {rule}"));
    let deletions = own.iter().filter(|rule| !wanted.contains(rule)).map(|rule| format!("-D {rule}"));
    insertions.chain(deletions).collect()
}

/// Returns the input and output filters for IPv4 as `FAMILY TABLE CHAIN`, except for those of minijob and iptables.
fn filter_chains(listing: &str) -> Vec<String> {
    let mut chains = Vec::new();
    let mut family = "";
    let mut table = "";
    let mut chain = "";
    for line in listing.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["table", new_family, name, ..] => {
                family = new_family;
                table = name;
            }
            ["chain", name, ..] => chain = name,
            ["type", "filter", "hook", "input" | "output", ..] => {
                // iptables refuses to work with a table that has a rule from `nft`.
                let is_of_iptables = family == "ip" && matches!(chain, "INPUT" | "OUTPUT");
                if matches!(family, "ip" | "inet") && table != TABLE && !is_of_iptables {
                    chains.push(format!("{family} {table} {chain}"));
                }
            }
            _ => {}
        }
    }
    chains
}

async fn update_nftables(chain: &str, ports: &[u16]) -> io::Result<()> {
    let listing = run(&format!("nft --handle list chain {chain}"), "").await?;
    // firewalld accepts redirected connections by itself, and may forbid changes to its table.
    let is_firewalld = chain.starts_with("inet firewalld ");
    let script = nftables_changes(&listing, chain, if is_firewalld { &[] } else { ports }).join("; ");
    if script.is_empty() {
        return Ok(());
    }
    nft(&script).await.map_err(|error| with_command(&error, &format!("nft '{script}'")))
}

/// Returns the `nft` commands that add the missing exceptions and delete the stale ones.
fn nftables_changes(listing: &str, chain: &str, ports: &[u16]) -> Vec<String> {
    let (own, others): (Vec<&str>, Vec<&str>) = listing.lines().partition(|line| line.contains(COMMENT));
    let mut words = others.iter().flat_map(|line| line.split([' ', '\t', ';', ',']));
    let can_block = words.any(|word| ["drop", "reject", "jump", "goto", "vmap"].contains(&word));
    let ports = if can_block { ports } else { &[] };

    let comment = |port: &u16| format!("comment \"{COMMENT} {port}\"");
    let missing = ports.iter().filter(|port| !listing.contains(&comment(port)));
    let stale = own.iter().filter(|line| !ports.iter().any(|port| line.contains(&comment(port))));

    let insert =
        |port| format!("insert rule {chain} ct status dnat th dport {port} accept {}", comment(port));
    // A line of the listing ends with `# handle N`.
    let delete = |line: &&str| Some(format!("delete rule {chain} {}", line.rsplit_once("# ")?.1));
    missing.map(insert).chain(stale.filter_map(delete)).collect()
}

fn with_command(error: &io::Error, command: &str) -> io::Error {
    io::Error::other(format!("{error}; run `{command}`, or add that rule to the firewall's configuration"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn iptables_gets_an_exception_only_if_it_can_block() {
        assert!(iptables_changes("-P INPUT ACCEPT\n-A INPUT -i lo -j ACCEPT\n", "INPUT", &[1]).is_empty());
        let added = iptables_changes("-P INPUT DROP\n", "INPUT", &[1]);
        let listing = format!("-P INPUT DROP\n{}\n", added[0].replace("-I ", "-A "));
        assert!(iptables_changes(&listing, "INPUT", &[1]).is_empty());
        assert_eq!(iptables_changes(&listing, "INPUT", &[]), [added[0].replace("-I ", "-D ")]);
    }

    #[test]
    fn nftables_exceptions_follow_the_ports() {
        let chains = "table inet minijob {\n chain a {\n type filter hook input priority 0;\n\
                      table ip filter {\n chain INPUT {\n type filter hook input priority 0;\n\
                      table inet filter {\n chain in {\n type filter hook input priority 0;\n\
                      chain fwd {\n type filter hook forward priority 0;\n";
        assert_eq!(filter_chains(chains), ["inet filter in"]);
        assert!(nftables_changes("policy accept;\n", "inet filter in", &[1]).is_empty());
        let listing = "policy drop;\naccept comment \"minijob-names 1\" # handle 4\n\
                       accept comment \"minijob-names 12\" # handle 5\n";
        let expected = [
            "insert rule inet filter in ct status dnat th dport 2 accept comment \"minijob-names 2\"",
            "delete rule inet filter in handle 5",
        ];
        assert_eq!(nftables_changes(listing, "inet filter in", &[1, 2]), expected);
    }
}
