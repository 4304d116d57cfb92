use serde_json::json;
use support::browser::Browser;
use support::cluster::Cluster;
use support::consul::Consul;
use support::job;
use support::wait::{DEFAULT_TIMEOUT, until};

use super::{log_in, open};

#[test]
fn pages_and_consul_tags_follow_the_primary() {
    let consul = Consul::start();
    let mut cluster = Cluster::start_with_long_timeout(0);
    cluster.add_agent_with(&["--consul", &consul.addr()]);
    cluster.wait_for_nodes(1);
    let browser = &Browser::start();
    log_in(browser, &cluster);

    let elected = cluster.dir().join("elected");
    let keys = format!(
        "ports: {{sql: {{}}}}\nservices: [{{checks: [{{script: ['true']}}]}}]\n\
         primary: {{script: [sh, -c, 'grep $MINIJOB_ALLOC_INDEX {}']}}",
        elected.display()
    );
    cluster.submit(&job::with("db", "service", 2, "sleep 1000", &keys));

    for slot in [0, 1] {
        std::fs::write(&elected, slot.to_string()).expect("writable");
        open(browser, cluster.addr(), "/ui/services");
        browser.wait_text("tr[id^=name-db]", &format!("db.{slot}"));
        browser.wait_text("tr[id^=name-db-replicas]", "1 of 1");
        open(browser, cluster.addr(), "/ui/jobs/default/db");
        browser.wait_text("#allocs", "primary");

        let status = cluster.status("db").expect("the status");
        for alloc in support::cluster::live(&status) {
            let role = if alloc["name"] == format!("db.{slot}") { "primary" } else { "replica" };
            until(DEFAULT_TIMEOUT, &format!("Consul has the {role}"), || {
                let found = consul.get(&format!("/v1/catalog/service/db?tag={role}"))?;
                let ports = json!([found[0]["ServicePort"], found[1]]);
                if ports == json!([alloc["ports"]["sql"], null]) { Ok(()) } else { Err(found.to_string()) }
            });
        }
    }
}
