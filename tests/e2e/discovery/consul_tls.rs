//! Consuls that speak TLS and allows nothing without a token: what the manual says is enough.

use support::cluster::Cluster;
use support::consul::Consul;
use support::wait::{SOON, until};

/// What docs/discovery.md asks for, and the keys of a template.
const RULES: &str = r#"
service "minijob-agent" { policy = "write" }
service "web" { policy = "write" }
node_prefix "" { policy = "read" }
key_prefix "shop/" { policy = "read" }
"#;

/// Promise: with a CA and a token that may do no more than it must, services are announced and templates are answered; without, the node says why not.
#[test]
fn services_are_announced_with_tls_and_a_token_that_may_do_little() {
    let consul = Consul::start_secured();
    consul.put_key("shop/color", "red");
    let mut cluster = Cluster::start(0);
    let dir = cluster.dir().to_owned();
    std::fs::write(dir.join("token"), consul.token(RULES)).expect("ours");
    let config = dir.join("agent.yml");
    let write = |ca: &str| {
        let text = format!(
            "registries: {{consul: {{address: 'https://{}', token_file: {}, ca_file: {ca}}}}}\n",
            consul.secured_addr(),
            dir.join("token").display(),
        );
        std::fs::write(&config, text).expect("ours");
    };
    write("/etc/ssl/certs/ca-certificates.crt");
    let flags = ["--config", config.to_str().expect("plain characters")];
    cluster.add_agent_with(&flags);
    cluster.wait_for_nodes(1);
    until(SOON, "the node says that it does not believe it", || {
        let node = cluster.run(&["node", "status", "n0"]).stdout;
        if node.contains("consul.away") && node.contains("TLS") { Ok(()) } else { Err(node) }
    });
    cluster.kill_agent(0);
    write(&consul.certificate().display().to_string());
    cluster.start_agent_with(0, &flags);
    let seen = dir.join("seen");
    std::fs::create_dir(&seen).expect("ours");
    std::fs::set_permissions(&seen, std::os::unix::fs::PermissionsExt::from_mode(0o777)).expect("ours");
    cluster.submit(&format!(
        "name: web
command: /bin/sh
args: [-c, 'cat color > {}/color; sleep 1000']
ports: {{http: {{}}}}
resources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}
services: [{{checks: [{{script: ['true'], interval: 1s}}]}}]
templates: [{{to: color, content: '{{{{ key(\"shop/color\") }}}}'}}]
",
        seen.display()
    ));
    until(SOON, "it passes in Consul", || match consul.passing("web")?.len() {
        1 => Ok(()),
        _ => Err(cluster.run(&["why", "web"]).stdout),
    });
    assert_eq!(std::fs::read_to_string(seen.join("color")).expect("it is written"), "red");
}

/// Promise: of three servers of Consul one may die, its leader too: what runs stays found, and what starts meanwhile is.
#[test]
fn services_stay_found_when_consuls_leader_dies() {
    let mut servers = Consul::start_three_secured();
    let leader = servers[0].get("/v1/status/leader").expect("somebody leads").to_string();
    let leader = servers.iter().position(|one| leader.contains(&format!(":{}", one.server_port())));
    servers.swap(0, leader.expect("it is one of them"));
    let [mut leader, near, far] = servers;
    let mut cluster = Cluster::start(0);
    let config = cluster.dir().join("agent.yml");
    std::fs::write(
        cluster.dir().join("token"),
        near.token(&RULES.replace("service \"web\"", "service_prefix \"\"")),
    )
    .expect("ours");
    let text = format!(
        "registries: {{consul: {{address: 'https://{}', token_file: {}, ca_file: {}}}}}\n",
        near.secured_addr(),
        cluster.dir().join("token").display(),
        near.certificate().display(),
    );
    std::fs::write(&config, text).expect("ours");
    cluster.add_agent_with(&["--config", config.to_str().expect("plain characters")]);
    cluster.wait_for_nodes(1);
    let found = |name: &str| {
        until(SOON * 2, "it is found at another server", || match far.passing(name)?.len() {
            1 => Ok(()),
            _ => Err(cluster.run(&["node", "status", "n0"]).stdout),
        });
    };
    let service = |name: &str| {
        format!(
            "name: {name}\ncommand: /bin/sleep\nargs: ['1000']\nports: {{http: {{}}}}\nservices: [{{checks: none}}]\n\
             resources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}\n"
        )
    };
    cluster.submit(&service("before"));
    found("before");
    leader.kill();
    cluster.submit(&service("after"));
    found("after");
    found("before");
}
