//! Consul with TLS and default-deny ACLs, configured as the documentation describes.

use support::cluster::Cluster;
use support::consul::Consul;
use support::wait::{DEFAULT_TIMEOUT, until};

/// The ACL rules from docs/guides/consul.md, plus read access to the keys that the template uses.
const RULES: &str = r#"
service "minijob-agent" { policy = "write" }
service "web" { policy = "write" }
node_prefix "" { policy = "read" }
key_prefix "shop/" { policy = "read" }
"#;

/// With the right CA and a minimal token, registration and templates work. With the wrong CA, the node
/// reports a TLS error.
#[test]
fn registration_works_with_tls_and_minimal_token() {
    let consul = Consul::start_secured();
    consul.put_key("shop/color", "red");
    let mut cluster = Cluster::start(0);
    let dir = cluster.dir().to_owned();
    std::fs::write(dir.join("token"), consul.token(RULES)).expect("write the file");
    let config = dir.join("agent.yml");
    let write = |ca: &str| {
        let text = format!(
            "registries: {{consul: {{address: 'https://{}', token_file: {}, ca_file: {ca}}}}}\n",
            consul.secured_addr(),
            dir.join("token").display(),
        );
        std::fs::write(&config, text).expect("write the file");
    };
    write("/etc/ssl/certs/ca-certificates.crt");
    let flags = ["--config", config.to_str().expect("valid UTF-8")];
    cluster.add_agent_with(&flags);
    cluster.wait_for_nodes(1);
    until(DEFAULT_TIMEOUT * 2, "the node reports a TLS error", || {
        let node = cluster.run(&["node", "status", "n0"]).stdout;
        if node.contains("cannot register services") && node.contains("TLS") { Ok(()) } else { Err(node) }
    });
    cluster.kill_agent(0);
    write(&consul.certificate().display().to_string());
    cluster.start_agent_with(0, &flags);
    let seen = dir.join("seen");
    std::fs::create_dir(&seen).expect("create the directory");
    std::fs::set_permissions(&seen, std::os::unix::fs::PermissionsExt::from_mode(0o777))
        .expect("set permissions");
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
    until(DEFAULT_TIMEOUT, "the service is passing", || match consul.passing("web")?.len() {
        1 => Ok(()),
        _ => Err(cluster.run(&["why", "web"]).stdout),
    });
    assert_eq!(std::fs::read_to_string(seen.join("color")).expect("the task wrote the file"), "red");
}

/// When the leader of three Consul servers dies, existing services stay registered and new services can
/// register.
#[test]
fn services_stay_registered_when_consul_leader_dies() {
    let mut servers = Consul::start_three_secured();
    let leader = servers[0].get("/v1/status/leader").expect("Consul has a leader").to_string();
    let leader = servers.iter().position(|one| leader.contains(&format!(":{}", one.server_port())));
    servers.swap(0, leader.expect("the leader is one of the servers"));
    let [mut leader, near, far] = servers;
    let mut cluster = Cluster::start(0);
    let config = cluster.dir().join("agent.yml");
    std::fs::write(
        cluster.dir().join("token"),
        near.token(&RULES.replace("service \"web\"", "service_prefix \"\"")),
    )
    .expect("write the file");
    let text = format!(
        "registries: {{consul: {{address: 'https://{}', token_file: {}, ca_file: {}}}}}\n",
        near.secured_addr(),
        cluster.dir().join("token").display(),
        near.certificate().display(),
    );
    std::fs::write(&config, text).expect("write the file");
    cluster.add_agent_with(&["--config", config.to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);
    let wait_registered = |name: &str| {
        until(DEFAULT_TIMEOUT * 2, "another Consul server lists the service", || {
            match far.passing(name)?.len() {
                1 => Ok(()),
                _ => Err(cluster.run(&["node", "status", "n0"]).stdout),
            }
        });
    };
    let service = |name: &str| {
        format!(
            "name: {name}\ncommand: /bin/sleep\nargs: ['1000']\nports: {{http: {{}}}}\nservices: [{{checks: none}}]\n\
             resources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}\n"
        )
    };
    cluster.submit(&service("before"));
    wait_registered("before");
    leader.kill();
    cluster.submit(&service("after"));
    wait_registered("after");
    wait_registered("before");
}
