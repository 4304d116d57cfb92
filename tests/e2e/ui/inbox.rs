use support::browser::{Browser, ENTER};
use support::cluster::Cluster;
use support::job;
use support::receivers::webhook::Webhook;

use super::{log_in, open};

#[test]
fn admin_works_through_the_inbox_the_history_and_the_tokens() {
    let (cluster, browser, hook) =
        (&Cluster::start_with_long_timeout(1), &Browser::start(), Webhook::start());
    assert_eq!(cluster.run(&["alert", "add", "webhook", &hook.url("/")]).code, 0);
    log_in(browser, cluster);
    promote_and_acknowledge(browser, cluster);
    manage_secrets_and_tokens(browser, cluster);
    paste_compose_and_delete(browser, cluster);
    go_from_a_chart_to_the_logs(browser, cluster);
}

fn confirm(browser: &Browser, place: &str, label: &str, fields: &[(&str, &str)]) {
    browser.click(&format!("{place} button"), label);
    fields.iter().for_each(|(name, value)| browser.fill(&format!("#confirm [name={name}]"), value));
    browser.click("#confirm button", label);
}

fn promote_and_acknowledge(browser: &Browser, cluster: &Cluster) {
    let update = "update: {canary: 1, min_healthy_time: 500ms}";
    let web = |text| job::with("web", "service", 1, &format!("echo {text}; exec sleep 999"), update);
    cluster.submit(&job::with(
        "crash",
        "service",
        1,
        "exit 7",
        "restart: {attempts: -1, delay: 1h, backoff: constant}",
    ));
    cluster.submit(&web("first words"));
    cluster.wait_job("web", "it is stable", |status| status["deployment"]["status"] == "successful");
    cluster.submit(&web("second"));
    browser.wait_text("#inbox > :first-child", "wait for your decision");
    browser.wait_text("#problem-crash", "Acknowledge");
    assert_eq!(browser.eval("$('#inbox').children.length"), 2, "an alert has no line of its own");
    assert!(cluster.run(&["status"]).stdout.contains("2 (0 of 1 updated)"));
    confirm(browser, "#problem-crash", "Acknowledge", &[]);
    browser.wait_text("#problem-crash", "acknowledged");
    confirm(browser, "#problem-web", "Promote", &[]);
    cluster.wait_job("web", "it is promoted", |status| status["deployment"]["status"] == "successful");

    cluster.submit(&job::with(
        "web",
        "service",
        1,
        "exit 1",
        "update: {auto_revert: false}\nrestart: {attempts: 0}",
    ));
    browser.wait_text("#problem-web", "halted");
    // The alert adds this button to the line, which would move `Roll back` away from a click in progress.
    browser.wait_text("#problem-web", "Acknowledge");
    confirm(browser, "#problem-web", "Roll back", &[]);
    cluster.wait_job("web", "it is rolled back", |status| status["version"] == 4);
}

fn manage_secrets_and_tokens(browser: &Browser, cluster: &Cluster) {
    open(browser, cluster.addr(), "/ui/cluster/secrets");
    confirm(browser, "main", "Set secret", &[("name", "db"), ("value", "hunter2")]);
    browser.wait_text("#secrets", "by admin");
    assert_eq!(cluster.run(&["secret", "get", "db"]).stdout, "hunter2");

    browser.click(".tabs a", "Tokens");
    confirm(browser, "main", "Create token", &[("name", "ci"), ("scopes", "shop, blog")]);
    browser.wait_text("#confirm pre", "mjt_");
    let token = browser.eval("$('#confirm pre').textContent");
    let whoami = || cluster.run(&["whoami", "--token", token.as_str().expect("text")]);
    assert!(whoami().stdout.contains("blog"));
    browser.click("#confirm button", "Close");
    (0..2).for_each(|_| browser.click("th", "Token"));
    browser.wait_text("tbody > :first-child", "ci");
    confirm(browser, "#token-ci", "Revoke", &[]);
    browser.wait("!$('#token-ci')");
    assert_eq!(whoami().code, 5);
}

fn paste_compose_and_delete(browser: &Browser, cluster: &Cluster) {
    open(browser, cluster.addr(), "/ui/new");
    for (name, expected) in [("", "has no name"), ("name: shop\n", "Create shop")] {
        browser.fill("#job-file", &format!("{name}services: {{db: {{image: redis}}}}"));
        browser.click("#editor button", "Plan");
        browser.wait_text("#plan", expected);
    }
    confirm(browser, "#plan", "Submit", &[]);
    browser.wait_text("#resources", "db");
    confirm(browser, "#job-title", "Delete", &[]);
    browser.wait("$('#jobs') && !$('#jobs').innerText.includes('shop')");
}

fn go_from_a_chart_to_the_logs(browser: &Browser, cluster: &Cluster) {
    browser.click(".top a", "Go to");
    browser.fill("#find input", "we");
    browser.press(ENTER);
    browser.wait_text("#job-title", "web");
    open(browser, cluster.addr(), "/ui/jobs/default/web/usage?range=1h");
    browser.wait("$('.chart .mark')");
    browser.eval("$('.chart a').dispatchEvent(new MouseEvent('pointermove', {bubbles: true, clientX: 1}))");
    browser.wait("$('.chart a').dataset.tip.endsWith('no data')");
    browser.eval("$('.chart .mark').dispatchEvent(new MouseEvent('click', {bubbles: true, clientX: 1}))");
    browser.wait_text("#why", "most memory on n0");
    browser.wait_text("#log", "first words");
    open(browser, cluster.addr(), "/ui/jobs/default/web/logs");
    browser.fill("#log-filter", "FIRST words");
    browser.press(ENTER);
    browser.wait("$('.results span:not(.context)')?.innerText.includes('first words')");
}
