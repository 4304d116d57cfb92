use serde_json::json;
use support::cluster::Cluster;

const JOB: &str = "\
name: shop
groups:
  api:
    ports: {http: {}, admin: {static: 9000}}
    tasks: {api: {command: /bin/sleep, args: ['100000']}}
  offline:
    ports: {unused: {static: 9001}}
    tasks: {offline: {command: /bin/sleep, args: ['100000'], isolate: {network: none}}}
";

const COMPOSE: &str = "\
name: site
services:
  web: {image: '127.0.0.1:1/web', ports: ['8080:80', '81', '5000-5002:5000-5002/udp']}
  db: {image: '127.0.0.1:1/db', ports: ['127.0.0.1:5432:5432']}
  vpn: {image: '127.0.0.1:1/vpn', network_mode: host}
";

/// Returns the lines that `plan` prints about ports, and the groups of its JSON document.
fn plan(cluster: &Cluster, file: &str, text: &str) -> (Vec<String>, serde_json::Value) {
    std::fs::write(cluster.dir().join(file), text).expect("writable");
    let output = cluster.run(&["plan", file]);
    assert_eq!(output.code, 0, "{output:?}");
    let is_about_ports = |line: &&str| line.contains(": publishes ") || line.contains("firewall");
    let lines = output.stdout.lines().filter(is_about_ports).map(str::to_owned).collect();
    (lines, cluster.run(&["plan", "--json", file]).json()["items"][0]["groups"].clone())
}

#[test]
fn plan_lists_the_ports_of_processes_even_if_nothing_would_change() {
    let cluster = Cluster::start(1);
    let (lines, groups) = plan(&cluster, "shop.yml", JOB);
    let expected = "api: listens on port 9000 and 1 dynamic port in 20000-32000, on the addresses that the program \
                    chooses; the host firewall applies";
    assert_eq!(lines, [expected]);
    let ports = json!([
        {"name": "admin", "min": 9000, "max": 9000, "published": null},
        {"name": "http", "min": 20000, "max": 32000, "published": null},
    ]);
    assert_eq!(groups["api"]["ports"], ports);
    assert_eq!(cluster.run(&["run", "--detach", "shop.yml"]).code, 0);
    assert!(cluster.run(&["plan", "shop.yml"]).stdout.contains("nothing would change"));
    assert_eq!(plan(&cluster, "shop.yml", JOB).0, [expected]);
}

#[test]
fn plan_lists_the_published_ports_of_a_compose_file() {
    let (lines, groups) = plan(&Cluster::start(1), "compose.yml", COMPOSE);
    let bypass = "on all addresses; Docker bypasses host firewalls such as ufw";
    let expected = [
        "db: publishes port 5432 (TCP) on 127.0.0.1",
        "vpn: container vpn uses the node's network and can listen on any port; the host firewall applies",
        &format!("web: publishes ports 5000-5002 (UDP) {bypass}"),
        &format!("web: publishes port 8080 and 1 dynamic port in 20000-32000 (TCP) {bypass}"),
    ];
    assert_eq!(lines, expected);
    assert_eq!(groups["db"]["ports"][0]["published"], json!({"protocol": "tcp", "address": "127.0.0.1"}));
    assert_eq!(groups["vpn"]["host_network"], json!(["vpn"]));
}
