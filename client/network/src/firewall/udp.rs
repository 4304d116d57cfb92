//! Reports UDP that tasks send to service names. The rules refuse it, but most senders never read that error.

use std::net::SocketAddrV4;
use std::time::Duration;

use proto::catalog::Catalog;

use super::command;
use super::rules::{REFUSED_UDP, TABLE};
use crate::tables::Tables;

const INTERVAL: Duration = Duration::from_secs(10);
const MAX_LISTED: usize = 5;

/// Keeps a problem raised while the rules have recently refused a datagram. Never returns.
pub(super) async fn report_refused(tables: &Tables) {
    loop {
        tokio::time::sleep(INTERVAL).await;

        // A missing table is reported by the task that installs it.
        if let Ok(listing) = command::run(&format!("nft -n list set inet {TABLE} {REFUSED_UDP}"), "").await {
            let problem = describe(&tables.catalog.borrow(), &destinations(&listing));
            tables.set_problem("UDP to a service name", problem);
        }
    }
}

/// Finds the elements of the form `ADDRESS . PORT` in the output of `nft list set`.
fn destinations(listing: &str) -> Vec<SocketAddrV4> {
    let words: Vec<&str> = listing.split([' ', '\t', '\n', ',']).collect();
    let element = |words: &[&str]| match words {
        [address, ".", port] => Some(SocketAddrV4::new(address.parse().ok()?, port.parse().ok()?)),
        _ => None,
    };

    let mut found: Vec<SocketAddrV4> = words.windows(3).filter_map(element).collect();
    found.sort_unstable();
    found
}

fn describe(catalog: &Catalog, destinations: &[SocketAddrV4]) -> Option<String> {
    let name = |destination: &SocketAddrV4| {
        let target = catalog.target(*destination.ip())?;
        Some(format!("{}:{}", target.group.host_name(target.selector), destination.port()))
    };
    let names: Vec<String> = destinations.iter().filter_map(name).take(MAX_LISTED).collect();
    if names.is_empty() {
        return None;
    }

    Some(format!(
        "a task sends UDP to {}, which is lost, because service names carry only TCP; use TCP, or publish the UDP \
         port and send to the address of its node",
        names.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_are_read_from_the_listing() {
        let empty = "set refused_udp {\n\t\ttype ipv4_addr . inet_service\n\t\ttimeout 10m\n";
        let elements =
            "\t\telements = { 198.18.0.7 . 8125 expires 9m59s,\n\t\t\t     198.18.0.2 . 514 expires 1s }";
        let found = destinations(&format!("{empty}{elements}"));

        assert_eq!(
            Vec::from_iter(found.iter().map(ToString::to_string)),
            ["198.18.0.2:514", "198.18.0.7:8125"]
        );
        assert_eq!(destinations(empty), []);
    }
}
