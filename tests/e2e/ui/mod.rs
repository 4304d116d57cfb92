//! The web UI in a real browser. A browser is expensive to start, so each test covers several topics.

mod failover;
mod inbox;
mod operations;
mod roles;
mod search;
mod security;

use support::browser::Browser;
use support::cluster::Cluster;

/// Logs in with a new link, and returns that link.
fn log_in(browser: &Browser, cluster: &Cluster) -> String {
    let link = cluster.run(&["ui", "--print"]).stdout.trim().to_owned();
    browser.open(&link);
    browser.wait_text("#logout", "Log out");
    link
}

/// Opens a page of the UI, and marks it for [`assert_not_reloaded`].
fn open(browser: &Browser, addr: &str, path: &str) {
    browser.open(&format!("http://{addr}{path}"));
    mark(browser);
}

fn mark(browser: &Browser) {
    browser.eval("window.isMarked = true");
}

#[track_caller]
fn assert_not_reloaded(browser: &Browser) {
    assert_eq!(browser.eval("window.isMarked"), true, "the page was loaded again");
}
