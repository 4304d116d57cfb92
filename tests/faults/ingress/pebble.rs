//! Pebble, the test CA of Let's Encrypt. It reaches the ingress nodes through a round-robin HAProxy.

use std::fs;
use std::time::Duration;

use serde_json::json;

use crate::cluster::Cluster;
use crate::net::address;

/// Its processes run in the admin namespace, and end with it.
pub struct Pebble {
    dir: String,
}

impl Pebble {
    /// Starts a CA whose certificates are valid for `lifetime`, and enables the ingress on all hosts with it.
    /// [`Cluster::curl`] then trusts the CA.
    pub fn start(cluster: &Cluster, lifetime: Duration) -> Self {
        let pebble = Self::start_for(cluster, cluster.hosts.len(), lifetime);
        let nodes: Vec<String> = cluster.hosts.iter().map(|host| host.node()).collect();
        let command = format!(
            "ingress enable {} --email ops@example.com {}",
            nodes.join(" "),
            Self::flags(&pebble.dir)
        );
        cluster.run_ok(&Vec::from_iter(command.split(' ')));
        pebble
    }

    /// Returns the flags of `ingress enable` that select this CA. `dir` has `pebble.crt`, and ends with a slash.
    pub fn flags(dir: &str) -> String {
        format!("--acme-directory https://{}:14000/dir --acme-ca-file {dir}pebble.crt", address(0))
    }

    /// Starts only the CA, for the first `hosts` addresses of the cluster's network.
    pub fn start_for(cluster: &Cluster, hosts: usize, lifetime: Duration) -> Self {
        let name_server = format!(
            "dnsmasq --conf-file=/dev/null --pid-file= --no-resolv --no-hosts --user=root --port=5353 --local=/#/ \
             --hostsdir={}",
            cluster.file("records")
        );
        Self::start_with(cluster, hosts, lifetime, &name_server)
    }

    /// Starts the CA with its own name server on port 5353, whose TXT records are set through port 8055.
    pub fn start_for_dns_challenges(cluster: &Cluster) -> Self {
        let name_server =
            "pebble-challtestsrv -dns01 :5353 -http01 '' -https01 '' -tlsalpn01 '' >dns.log 2>&1 &";
        Self::start_with(cluster, 1, Duration::from_hours(90 * 24), name_server)
    }

    fn start_with(cluster: &Cluster, hosts: usize, lifetime: Duration, name_server: &str) -> Self {
        let (dir, own) = (cluster.file(""), address(0));
        cluster.create_certificate("pebble", &format!("IP:{own}"));
        let config = json!({"pebble": {
            "listenAddress": ":14000", "managementListenAddress": ":15000", "httpPort": 80, "tlsPort": 443,
            "certificate": "pebble.crt", "privateKey": "pebble.key", "certificateValidityPeriod": lifetime.as_secs(),
        }});
        fs::write(cluster.file("pebble.json"), config.to_string()).expect("writable");
        let mut balancer =
            "listen web\n bind :80\n timeout connect 5s\n timeout client 1m\n timeout server 1m\n".to_owned();
        balancer.extend((1..=hosts).map(|host| format!(" server n{host} {}:80\n", address(host))));
        fs::write(cluster.file("haproxy.cfg"), balancer).expect("writable");
        // With its default, Pebble rejects 5 % of all nonces, so that a request may fail all its retries.
        cluster.net.admin_netns().sh(&format!(
            "cd {dir}
             mkdir records
             haproxy -D -n 100 -f haproxy.cfg
             {name_server}
             PEBBLE_VA_NOSLEEP=1 PEBBLE_AUTHZREUSE=0 PEBBLE_WFE_NONCEREJECT=1 \
               pebble -config pebble.json -dnsserver 127.0.0.1:5353 >pebble.log 2>&1 &
             curl -fsS --noproxy '*' --retry 60 --retry-delay 1 --retry-all-errors --cacert pebble.crt -o site.crt \
               https://{own}:15000/roots/0"
        ));
        Self { dir }
    }

    /// Points a name at the balancer.
    pub fn add_record(&self, host: &str) {
        fs::write(format!("{}records/{host}", self.dir), format!("{} {host}\n", address(0)))
            .expect("writable");
    }

    pub fn orders(&self) -> usize {
        self.count("Added order")
    }

    pub fn certificates(&self) -> usize {
        self.count("Issued certificate serial")
    }

    /// Counts a text in Pebble's log.
    fn count(&self, text: &str) -> usize {
        fs::read_to_string(format!("{}pebble.log", self.dir)).expect("readable").matches(text).count()
    }
}
