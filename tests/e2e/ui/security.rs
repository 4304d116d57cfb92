use support::browser::{Browser, ENTER};
use support::cluster::Cluster;
use support::job;
use support::receivers::webhook::Webhook;

use super::{log_in, open};

/// Ends the surrounding attribute or element wherever it is not escaped. Its last word is wider than a phone.
const HOSTILE: &str = "\"></textarea></pre><script id=injected>alert(1)</script>\
                       WWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWWW";
const JOB: &str = "/ui/jobs/default/evil";

#[test]
fn hostile_text_stays_text_and_sessions_have_only_their_tokens_rights() {
    let (mut cluster, hook) = (Cluster::start_with_long_timeout(0), Webhook::start());
    cluster.add_agent_with(&["--meta", &format!("note={HOSTILE}")]);
    let (cluster, browser) = (&cluster, &Browser::start());
    let added = cluster.run(&["alert", "add", "webhook", &hook.url("/")]);
    assert_eq!(added.code, 0, "{added:?}");
    let keys =
        format!("restart: {{attempts: -1, delay: 1h, backoff: constant}}\nmeta: {{note: '{HOSTILE}'}}");
    let evil = job::with("evil", "service", 1, &format!("echo '{HOSTILE}'; exit 1"), &keys);
    assert_eq!(cluster.submit_with(&evil, &["--detach", "--message", HOSTILE]).code, 0);

    let link = log_in(browser, cluster);
    browser.wait_text("#problem-evil", "Acknowledge");
    browser.click("#problem-evil summary", "");
    browser.wait_text("#problem-evil", HOSTILE);
    assert_eq!(browser.eval("document.cookie"), "");
    assert_inline_scripts_are_blocked(browser);
    let with_actions = check_every_page(browser, cluster);
    assert_eq!(stop_job(browser, "''"), 403, "the cookie alone allows no write");

    browser.click("#logout", "");
    browser.wait_text("h1", "Log in");
    browser.open(&link);
    browser.wait_text("#login-error", "already been used");

    let token = cluster.run(&["token", "create", "guest", "--role", "viewer"]).stdout;
    open(browser, cluster.addr(), JOB);
    browser.fill("#token", token.trim());
    browser.press(ENTER);
    browser.wait_text("#job-title", "evil");
    assert_eq!(stop_job(browser, "localStorage.csrf"), 403, "a viewer cannot stop a job");
    assert_ne!(cluster.status("evil").expect("the job exists")["health"], "stopped");
    assert!(with_actions.iter().any(|path| path == JOB), "{with_actions:?}");
    for path in with_actions {
        open(browser, cluster.addr(), &path);
        assert_eq!(browser.eval("!$('[data-action], a[href$=\"/edit\"]')"), true, "{path} offers an action");
    }

    open(browser, cluster.addr(), "/ui");
    assert_eq!(cluster.run(&["token", "revoke", "guest"]).code, 0);
    browser.wait_text("#login-error", "session has ended");
}

/// Also shows that the fixture notices violations of the policy.
fn assert_inline_scripts_are_blocked(browser: &Browser) {
    browser.eval("document.body.append(Object.assign(document.createElement('script'), {text: 'ran = 1'}))");
    assert_eq!(browser.eval("'ran' in window"), false);
    let errors = browser.take_errors();
    assert!(errors.len() == 1 && errors[0].contains("Content Security Policy"), "{errors:?}");
}

/// Follows all links from the overview at the width of a phone. Returns the pages that offer actions.
fn check_every_page(browser: &Browser, cluster: &Cluster) -> Vec<String> {
    let with_text = ["", "/logs", "/versions", "/definition"].map(|tab| format!("{JOB}{tab}"));
    let with_text = [&with_text[..], &["/ui".to_owned(), "/ui/nodes/n0".to_owned()]].concat();
    let (mut paths, mut with_actions, mut next) = (vec!["/ui".to_owned()], Vec::new(), 0);
    browser.resize(375, 700);
    while let Some(path) = paths.get(next).cloned() {
        next += 1;
        open(browser, cluster.addr(), &path);
        if with_text.contains(&path) {
            browser.wait(&format!("$('main').textContent.includes({HOSTILE:?})"));
        }
        let page = browser.eval(
            "{
                status: performance.getEntriesByType('navigation')[0].responseStatus,
                injected: !!$('#injected'),
                foreign: performance.getEntriesByType('resource').some((it) => !it.name.startsWith(origin)),
                overflows: document.documentElement.scrollWidth > innerWidth,
                actions: !!$('[data-action]'),
                links: [...document.links].filter((it) => it.origin === origin).map((it) => it.pathname),
            }",
        );
        assert_eq!(page["status"], 200, "{path}");
        for problem in ["injected", "foreign", "overflows"] {
            assert_eq!(page[problem], false, "{path}: {problem}");
        }
        for link in page["links"].as_array().into_iter().flatten().filter_map(|link| link.as_str()) {
            if !link.ends_with("/download") && !paths.iter().any(|path| path == link) {
                paths.push(link.to_owned());
            }
        }
        with_actions.extend((page["actions"] == true).then_some(path));
    }
    assert!(with_text.iter().all(|path| paths.contains(path)), "{paths:?}");
    with_actions
}

/// Sends the request of the Stop button with this CSRF token, and returns the response's status.
fn stop_job(browser: &Browser, csrf: &str) -> serde_json::Value {
    let options = format!("{{method: 'DELETE', headers: {{'Minijob-Csrf': {csrf}}}}}");
    browser.eval(&format!("fetch('/v1/jobs/evil', {options}).then((it) => it.status)"))
}
