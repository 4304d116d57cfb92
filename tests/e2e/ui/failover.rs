use support::browser::Browser;
use support::job;
use support::wait::until;

use super::{assert_not_reloaded, mark};
use crate::recovery::servers::{Servers, TIMEOUT};

const HAS_NO_WARNING: &str = "$('#stale').hidden && $('#offline').hidden";

#[test]
fn page_survives_a_leader_change_and_warns_without_quorum_or_connection() {
    let (browser, mut servers) = (Browser::start(), Servers::start(3));
    let leader = servers.wait_for_voters(0, 3);
    let (own, other) = ((leader + 1) % 3, (leader + 2) % 3);
    // The browser uses another server than the CLI did.
    let link = servers.run(&[leader], &["ui", "--print"], "").stdout;
    browser.open(&link.trim().replace(&servers.addrs[leader], &servers.addrs[own]));
    browser.click("nav a", "Jobs");
    browser.wait_text("main", "No jobs yet");
    mark(&browser);
    let assert_live = |servers: &Servers, name: &str| {
        until(TIMEOUT, "the job is accepted", || {
            let output = servers.run(&[own], &["run", "-", "--detach"], &job::shell(name, 0, "true"));
            if output.code == 0 { Ok(()) } else { Err(output.stderr) }
        });
        browser.wait_text("#jobs", name);
        browser.wait(HAS_NO_WARNING);
        assert_not_reloaded(&browser);
    };
    assert_live(&servers, "first");

    servers.kill(leader);
    assert_live(&servers, "second");

    servers.kill(other);
    browser.wait_text("#stale", "quorum");
    // The session and the last known state are still usable.
    browser.open(&format!("https://{}/ui/jobs", servers.addrs[own]));
    mark(&browser);
    browser.wait_text("#stale", "quorum");
    browser.wait_text("#jobs", "first");

    servers.kill(own);
    browser.wait_text("#offline", "Connection lost");

    servers.start_server(own);
    servers.start_server(other);
    assert_live(&servers, "third");
}
