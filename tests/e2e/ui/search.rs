use std::collections::BTreeSet;

use support::browser::Browser;
use support::cluster::Cluster;
use support::wait::{DEFAULT_TIMEOUT, until};

use super::{log_in, mark, open};

/// All lines are written at once, so they have the same time.
#[test]
fn pasted_text_is_found_with_its_context_and_paging_skips_no_line() {
    let cluster = Cluster::start_with_long_timeout(1);
    cluster.serve("web", 1, "seq 1000 | sed 's/^500$/charge(order)/'; exec sleep 600");
    until(DEFAULT_TIMEOUT, "all lines are written", || {
        let lines = cluster.run(&["logs", "web"]).stdout.lines().count();
        if lines == 1000 { Ok(()) } else { Err(format!("{lines} lines")) }
    });

    let browser = Browser::start();
    log_in(&browser, &cluster);
    let lines = || -> Vec<String> {
        let texts = browser
            .eval("[...document.querySelectorAll('#log-lines > div > span')].map((it) => it.innerText)");
        serde_json::from_value(texts).expect("strings")
    };

    for query in ["charge(order)", "ch.*der&regex=true"] {
        open(&browser, cluster.addr(), &format!("/ui/logs?q={query}"));
        assert_eq!(lines(), ["498", "499", "charge(order)", "501", "502"]);
    }

    open(&browser, cluster.addr(), "/ui/logs");
    for direction in ["Earlier", "Later"] {
        let mut seen = BTreeSet::from_iter(lines());
        for _ in 0..3 {
            mark(&browser);
            browser.click("#log-search a", direction);
            browser.wait("!window.isMarked && document.readyState == 'complete'");
            seen.extend(lines());
        }
        assert_eq!(seen.len(), 1000, "{direction}");
    }
}
