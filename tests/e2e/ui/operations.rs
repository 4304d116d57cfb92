use std::io::Write as _;

use support::browser::{Browser, ENTER};
use support::cluster::Cluster;
use support::job;

use super::{assert_not_reloaded, log_in, mark, open};

const WEB: &str = "/ui/jobs/default/web";

#[test]
fn operator_finds_a_crash_follows_logs_and_deploys() {
    let cluster = &Cluster::start_with_long_timeout(1);
    let browser = &Browser::start();
    log_in(browser, cluster);
    find_a_crash(browser, cluster);
    search_while_the_list_changes(browser, cluster);
    follow_logs(browser, cluster);
    deploy_a_bad_version(browser, cluster);
    scale_by_keyboard(browser, cluster);
}

fn find_a_crash(browser: &Browser, cluster: &Cluster) {
    browser.wait_text("h1", "No jobs yet");
    mark(browser);
    let restart = "restart: {attempts: -1, delay: 1h, backoff: constant}";
    cluster.submit(&job::with("crash", "service", 1, "echo no $((2 + 2))th disk >&2; exit 7", restart));
    browser.wait_text("#problem-crash", "exit code 7");
    browser.click("#problem-crash summary", "");
    browser.wait_text("#problem-crash pre", "no 4th disk");
    browser.wait("$('#problem-crash').getBoundingClientRect().bottom < innerHeight");
    assert_not_reloaded(browser);
    browser.click("#problem-crash a", "crash");
    browser.wait_text("#why", "no 4th disk");
    browser.wait_text("#allocs", "n0");
}

fn search_while_the_list_changes(browser: &Browser, cluster: &Cluster) {
    open(browser, cluster.addr(), "/ui/jobs");
    browser.press("/we");
    browser.wait_text("#jobs", "No job matches");
    // The task prints each line that the test appends to its allocation's file.
    let script =
        format!("echo started; exec tail -F {}/$MINIJOB_ALLOC_ID 2>/dev/null", cluster.dir().display());
    cluster.submit(&job::quick_updates(&job::shell("web", 1, &script)));
    browser.wait_text("#jobs", "1 of 1 healthy");
    browser.press("b");
    browser.wait("location.search === '?q=web'");
    assert_not_reloaded(browser);
}

/// Makes the only allocation of `web` print some text.
fn print(cluster: &Cluster, text: &str) {
    let status = cluster.status("web").expect("the job exists");
    let id = support::cluster::live(&status).find_map(|alloc| alloc["id"].as_str()).expect("an allocation");
    let file = std::fs::File::options().create(true).append(true).open(cluster.dir().join(id));
    file.and_then(|mut file| file.write_all(text.as_bytes())).expect("append to the file");
}

fn follow_logs(browser: &Browser, cluster: &Cluster) {
    let wait_lines = |lines: &str| {
        let texts = "[...$('#log-lines').children].filter((it) => !it.matches('.note'))";
        browser.wait(&format!("{texts}.map((it) => it.lastChild.textContent).join() === '{lines}'"));
    };
    open(browser, cluster.addr(), &format!("{WEB}/logs"));
    wait_lines("started");
    print(cluster, "\x1b[31mone\x1b[0m\n");
    browser.wait_text("#log-lines span.c1", "one");

    let restarted = cluster.run(&["restart", "web"]);
    assert_eq!(restarted.code, 0, "{restarted:?}");
    cluster.wait_job("web", "one allocation is left", |status| support::cluster::live(status).count() == 1);
    wait_lines("started,one,started");

    browser.click("#log-pause", "Pause");
    print(cluster, "two\n");
    browser.wait_text("#log-status", "new lines");
    wait_lines("started,one,started");
    browser.click("#log-pause", "Resume");
    wait_lines("started,one,started,two");

    browser.fill("#log-filter", "o");
    wait_lines("one,two");
    assert_not_reloaded(browser);
}

fn deploy_a_bad_version(browser: &Browser, cluster: &Cluster) {
    let go = cluster.dir().join("go");
    let script = format!("until [ -e {} ]; do sleep 0.2; done; echo no database; exit 3", go.display());
    let bad = job::with("web", "service", 1, &script, "update: {min_healthy_time: 4m}");
    browser.click("a", "Edit");
    browser.fill("#job-file", &bad.replace("count:", "cuont:"));
    browser.click("#editor button", "Plan");
    browser.wait_text("#plan", "Line 3");
    browser.fill("#job-file", &bad);
    browser.click("#editor button", "Plan");
    browser.wait_text("#plan", "no database");
    browser.click("#plan button", "Submit");
    browser.click("#confirm button", "Submit");

    browser.wait_text("#deployment", "running");
    mark(browser);
    browser.click("#explanation summary", "");
    browser.resize(1280, 400);
    browser.eval("scrollTo(0, 20)");
    std::fs::write(go, "").expect("create the file");
    browser.wait_text("#deployment", "rolled back");
    browser.wait_text("#deployment pre", "no database");
    browser.wait_text("#job-title", "v4");
    assert_eq!(browser.eval("`${scrollY} ${$('#explanation').open}`"), "20 true");
    assert_not_reloaded(browser);
}

fn scale_by_keyboard(browser: &Browser, cluster: &Cluster) {
    let focused = "document.activeElement.innerText === 'Scale'";
    browser.eval("$('#content').focus()");
    let is_reachable = (0..10).any(|_| {
        browser.press("\t");
        browser.eval(focused) == true
    });
    assert!(is_reachable);
    browser.press(ENTER);
    browser.wait_text("#confirm", "Scale web?");
    browser.press(&format!("2{ENTER}"));
    browser.wait_text("#job-title", "2 of 2 healthy");
    assert_eq!(cluster.status("web").expect("the job exists")["desired"], 2);
    browser.wait(focused);
}
