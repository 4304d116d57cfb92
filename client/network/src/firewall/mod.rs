//! Maintains the nftables table that redirects the queries and connections of tasks to this process.

mod command;
mod exceptions;
mod hooks;
mod host;
mod monitor;
mod routes;
mod rules;
mod sets;
mod udp;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use proto::catalog::DEFAULT_RANGE;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::command::nft;
use self::host::Host;
use self::monitor::Monitor;
use self::routes::Routes;
pub use self::rules::Ports;
use self::rules::{Routing, TABLE};
use self::sets::Sets;
use crate::tables::{Addresses, Tables};
use crate::tick;

/// The name of the problem that the range overlaps a route.
pub(crate) const RANGE_PROBLEM: &str = "service address range";

/// How often the host's name servers and cgroups are compared with the rules.
const HOST_INTERVAL: Duration = Duration::from_millis(500);
/// How often the lease of the redirects is renewed. It must be well below the lease's lifetime.
const LEASE_INTERVAL: Duration = Duration::from_secs(2);
/// The minimum time between two reactions to the changes of other programs.
const SETTLE_DELAY: Duration = Duration::from_millis(200);
/// How often to repeat a step that failed, or whose inputs send no notifications.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// How often to repeat a step that succeeded, in case a notification was missed.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// Checks that the host supports the rules, without installing them.
///
/// # Errors
/// Says why service names cannot work on this host, and what to change.
pub async fn check() -> Result<(), String> {
    if !rustix::process::geteuid().is_root() {
        return Err("the agent does not run as root".to_owned());
    }

    let explain = |error: io::Error, package: &str| match error.kind() {
        io::ErrorKind::NotFound => format!("{package} is not installed; install it, and restart the agent"),
        _ => format!("{error}; service names need Linux 5.13 and nftables 1.0 or later"),
    };
    let routing = Routing { range: Some(DEFAULT_RANGE), ..Routing::default() };
    // The script is only checked, so any ports will do.
    let script = rules::install(Ports { proxy: 1, dns: 2 }, &Host::prepare()?, &routing, &BTreeSet::new());
    command::run("nft --check -f -", &script).await.map_err(|error| explain(error, "nftables"))?;
    Routes::read(DEFAULT_RANGE).await.map(drop).map_err(|error| explain(error, "iproute2"))
}

/// Installs the rules and keeps them up to date. Never returns. When the future is dropped, the rules stay for the
/// next process. Their redirects end after a few seconds if there is none.
pub async fn run(tables: Arc<Tables>, ports: Ports, live: watch::Receiver<Addresses>) {
    let (routing, current_routing) = watch::channel(None);
    tokio::join!(
        follow_routes(&tables, routing),
        maintain_table(&tables, ports, current_routing, live),
        maintain_exceptions(&tables, ports),
        udp::report_refused(&tables),
    );
}

/// Removes the rules, if there are any. One rule stays until the next reboot, which forwards the queries of running
/// containers to the host's name server.
pub async fn remove() -> io::Result<()> {
    let has_table = command::run(&format!("nft --terse list table inet {TABLE}"), "").await.is_ok();
    if !has_table {
        return Ok(());
    }

    let server = host::fallback_server();
    let uplinks = Routes::read(DEFAULT_RANGE).await?.uplinks;
    nft(&rules::fallback_only(server, &uplinks)).await?;

    host::release_cgroups();
    // A failure to remove the route must not leave the exceptions behind.
    routes::remove().await.and(exceptions::update(&[]).await)
}

/// Updates `routing` whenever the host's routes or the range of virtual addresses change. Never returns.
async fn follow_routes(tables: &Tables, routing: watch::Sender<Option<Routing>>) {
    let monitor = Monitor::routes();
    let mut catalog = tables.catalog.subscribe();
    loop {
        monitor.discard();
        let range = catalog.borrow().range();
        let outcome = update_routing(tables, range, &routing).await;
        let interval = report(tables, "route to services", "cannot route service addresses", outcome);

        let settled_change = async {
            monitor.changed().await;
            sleep(SETTLE_DELAY).await;
        };
        tokio::select! {
            _ = timeout(interval, settled_change) => {}
            () = async { drop(catalog.wait_for(|catalog| catalog.range() != range).await) } => {}
        }
    }
}

/// Compares the range with the host's routes, publishes the result, and gives the range a route if it needs one.
async fn update_routing(
    tables: &Tables,
    range: Option<Ipv4Net>,
    routing: &watch::Sender<Option<Routing>>,
) -> io::Result<()> {
    let routes = Routes::read(range.unwrap_or(DEFAULT_RANGE)).await?;
    let conflict = range.zip(routes.conflict.as_ref()).map(|(range, route)| {
        format!(
            "service names do not work on this node, because their addresses ({range}) overlap the route \
             `{route}`; choose an unused range with `minijob operator settings set service_range=CIDR`"
        )
    });
    let usable_range = if conflict.is_some() { None } else { range };
    tables.set_problem(RANGE_PROBLEM, conflict);

    let new = Some(Routing { range: usable_range, uplinks: routes.uplinks.clone() });
    routing.send_if_modified(|old| std::mem::replace(old, new.clone()) != new);

    match range {
        Some(range) => routes.provide(range).await,
        None => Ok(()),
    }
}

/// Keeps the host's own firewall open for the redirected connections. Never returns.
async fn maintain_exceptions(tables: &Tables, ports: Ports) {
    let monitor = Monitor::other_rules();
    loop {
        monitor.discard();
        let outcome = exceptions::update(&[ports.proxy, ports.dns]).await;
        let effect = "the host's firewall may keep tasks from resolving and reaching services";
        let interval = report(tables, "host firewall", effect, outcome);

        // iptables-legacy sends no notifications.
        let is_legacy =
            std::fs::read_to_string("/proc/net/ip_tables_names").is_ok_and(|names| names.contains("filter"));
        let interval = if is_legacy { RETRY_INTERVAL } else { interval };
        // A change and a timeout both lead to the next update.
        timeout(interval, monitor.changed()).await.ok();
        sleep(SETTLE_DELAY).await;
    }
}

/// Raises or clears a problem, and returns the time after which to repeat the step.
fn report(tables: &Tables, name: &str, effect: &str, outcome: io::Result<()>) -> Duration {
    let interval = if outcome.is_ok() { IDLE_INTERVAL } else { RETRY_INTERVAL };
    tables.set_problem(name, outcome.err().map(|error| format!("{effect}: {error}")));
    interval
}

/// The contents of the table in the kernel.
#[derive(Debug)]
struct Installed {
    host: Host,
    routing: Routing,
    live: Addresses,
    /// When the lease was last renewed.
    renewed: Instant,
}

/// Keeps the nftables table current, renews its lease, and restores it after another program has changed it.
/// Never returns.
async fn maintain_table(
    tables: &Tables,
    ports: Ports,
    mut routing: watch::Receiver<Option<Routing>>,
    mut live: watch::Receiver<Addresses>,
) {
    let _hooks = hooks::hold().inspect_err(
        |error| tracing::warn!(%error, "connections to services may not survive a firewall reload"),
    );
    let monitor = Monitor::own_rules();
    let mut installed = None;

    loop {
        let wanted_routing = routing.borrow_and_update().clone();
        let wanted_live = live.borrow_and_update().clone();
        if let Some(routing) = wanted_routing {
            let outcome = async {
                let host = Host::prepare().map_err(io::Error::other)?;
                report_name_servers(tables, &host);
                let wanted = Installed { host, routing, live: wanted_live, renewed: Instant::now() };
                let (current, sets) = apply(installed.take(), wanted, ports, &monitor).await?;
                tables.installed.send_replace(Some(current.live.clone()));
                installed = Some((current, sets));
                Ok(())
            };
            report(tables, "rules for service names", "cannot install the nftables rules", outcome.await);
        }

        tokio::select! {
            Ok(()) = live.changed(), if installed.is_some() => {}
            Ok(()) = routing.changed() => {}
            () = monitor.changed() => {
                tracing::info!("restoring the nftables rules, which another program has changed");
                // Two programs that restore their rules must not keep each other busy.
                if installed.take().is_some_and(|(old, _)| old.renewed.elapsed() < SETTLE_DELAY) {
                    sleep(SETTLE_DELAY).await;
                }
            }
            () = tick::wait(HOST_INTERVAL) => {}
        }
    }
}

/// Updates the sets if nothing else has changed, and otherwise replaces the table.
async fn apply(
    old: Option<(Installed, Sets)>,
    new: Installed,
    ports: Ports,
    monitor: &Monitor,
) -> io::Result<(Installed, Sets)> {
    if let Some((old, sets)) = old
        && old.host == new.host
        && old.routing == new.routing
    {
        let is_changed = old.live != new.live;
        if !is_changed && old.renewed.elapsed() < LEASE_INTERVAL {
            return Ok((old, sets));
        }

        let (added, removed) =
            if is_changed { (&*new.live - &old.live, &*old.live - &new.live) } else { Default::default() };
        match sets.update(&added, &removed).await {
            Ok(()) => return Ok((new, sets)),
            Err(error) => tracing::info!(%error, "cannot update the nftables sets; replacing the table"),
        }
    }

    nft(&rules::install(ports, &new.host, &new.routing, &new.live)).await?;
    // The notifications so far are about this process's own change.
    monitor.discard();
    Ok((new, Sets::open()?))
}

fn report_name_servers(tables: &Tables, host: &Host) {
    let message = "processes cannot resolve service names, because /etc/resolv.conf lists only link-local name servers; \
                   add another name server, or use systemd-resolved";
    tables.set_problem("name servers", host.redirected_servers().is_empty().then(|| message.to_owned()));
}
