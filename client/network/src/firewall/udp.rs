//! Reports UDP that tasks send to service names. The rules refuse it, but most senders never read that error.

use std::net::SocketAddrV4;
use std::time::Duration;

use proto::catalog::Catalog;

use super::rules::REFUSED_UDP;
use super::sets::Sets;
use crate::tables::Tables;
use crate::tick;

const INTERVAL: Duration = Duration::from_secs(10);
const MAX_LISTED: usize = 5;

/// Keeps a problem raised while the rules have recently refused a datagram. Never returns.
pub(super) async fn report_refused(tables: &Tables) {
    loop {
        tick::wait(INTERVAL).await;

        // A missing table is reported by the task that installs it.
        if let Ok(keys) = Sets::open().and_then(|sets| sets.into_keys(REFUSED_UDP)) {
            let problem = describe(&tables.catalog.borrow(), &destinations(&keys));
            tables.set_problem("UDP to a service name", problem);
        }
    }
}

/// Each key has an address, a port and padding.
fn destinations(keys: &[Vec<u8>]) -> Vec<SocketAddrV4> {
    let element = |key: &Vec<u8>| {
        let (address, rest) = key.split_first_chunk::<4>()?;
        Some(SocketAddrV4::new((*address).into(), u16::from_be_bytes(*rest.first_chunk()?)))
    };

    let mut found: Vec<SocketAddrV4> = keys.iter().filter_map(element).collect();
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
    fn elements_are_read_from_their_keys() {
        let found = destinations(&[vec![198, 18, 0, 7, 31, 189, 0, 0], vec![198, 18, 0, 2, 2, 2, 0, 0]]);

        assert_eq!(
            Vec::from_iter(found.iter().map(ToString::to_string)),
            ["198.18.0.2:514", "198.18.0.7:8125"]
        );
        assert_eq!(destinations(&[]), []);
    }
}
