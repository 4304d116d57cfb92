//! Web applications with routes, curl as their client, and Pebble as their CA.

mod pebble;

use std::fs;
use std::process::Command;

pub use pebble::Pebble;
use support::command::CommandOutput;
use support::wait::until;

use crate::cluster::{Cluster, LONG_TIMEOUT};
use crate::host::Host;
use crate::services::jobs::SMALL;

/// The `tls` of a route that uses [`Cluster::create_wildcard_certificate`].
pub const WILDCARD_TLS: &str = "tls: {certificate: site-cert, key: site-key}";

/// The HTTP check of `backend.py`. Like Django, it refuses an unknown host.
pub const HTTP_CHECK: &str = "services: [{port: http, checks: [{http: /health}]}]";

impl Cluster {
    /// Returns a function that sets the fault of a job's copy of `backend.py` on a host.
    pub fn fault_switch(&self, job: &str, host: usize) -> impl Fn(&str) + use<> {
        let (status, host) = (self.status(job).expect("the job exists"), &self.hosts[host]);
        let node = host.node();
        let port =
            &crate::user::allocs_on(&status, &node).next().expect("a copy on the host")["ports"]["http"];
        let (admin, url) = (self.net.admin_netns().clone(), format!("http://{}:{port}/set", host.address()));
        // The copy may have been replaced.
        move |fault| drop(admin.sh(&format!("curl -s -m 10 --noproxy '*' {url}/{fault} || true")))
    }

    /// Returns a job that runs `backend.py` on a dynamic port.
    pub fn web_job(&self, name: &str, routes: &str, more: &str) -> String {
        let script = self.net.dir().join("backend.py");
        if !script.exists() {
            fs::write(&script, include_str!("backend.py")).expect("writable");
        }
        let task =
            format!("command: /usr/bin/python3\nargs: [{}, '${{port.http}}']\n{SMALL}", script.display());
        format!("name: {name}\n{task}\nports: {{http: {{}}}}\nroutes: [{routes}]\n{more}\n")
    }

    /// Returns the path of a file in the cluster's directory.
    pub fn file(&self, name: &str) -> String {
        self.net.dir().join(name).display().to_string()
    }

    /// Writes a self-signed certificate to `NAME.crt`, and its key to `NAME.key`.
    pub fn create_certificate(&self, name: &str, subject_alt_name: &str) {
        let path = self.file(name);
        self.net.admin_netns().sh(&format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -keyout {path}.key \
             -out {path}.crt -addext 'subjectAltName={subject_alt_name}' -addext basicConstraints=critical,CA:FALSE"
        ));
    }

    /// Sets the secrets of [`WILDCARD_TLS`] to a certificate for `*.example.com`, which [`Self::curl`] then trusts.
    pub fn create_wildcard_certificate(&self) {
        self.create_certificate("site", "DNS:*.example.com");
        let path = self.file("site");
        self.run_ok(&["secret", "set", &format!("site-cert=@{path}.crt"), &format!("site-key=@{path}.key")]);
    }

    /// Sends a request to an ingress node. Returns the body of a 200 response, or else the status and the target of a
    /// redirect, or curl's error.
    pub fn curl(&self, node: usize, args: &[&str]) -> Result<String, String> {
        let mut command = Command::new("curl");
        command.args([
            "-sS",
            "--noproxy",
            "*",
            "--path-as-is",
            "-m",
            "200",
            "--cacert",
            &self.file("site.crt"),
        ]);
        command.args(["--connect-to", &format!("::{}:", self.hosts[node].address())]);
        command.args(["-w", "%{stderr}%{http_code} %{redirect_url}"]).args(args);
        let output = CommandOutput::from(self.net.admin_netns().enter(&command).output().expect("curl runs"));
        if output.stderr.trim() == "200" { Ok(output.stdout) } else { Err(output.stderr.trim().to_owned()) }
    }

    /// Waits until a request succeeds, and returns the body.
    pub fn wait_page(&self, node: usize, args: &[&str]) -> String {
        until(LONG_TIMEOUT, &format!("curl {args:?} succeeds"), || self.curl(node, args))
    }
}

impl Host {
    /// Returns the ingress processes. There are several while one of an earlier version still has connections.
    pub fn ingress_pids(&self) -> Vec<u32> {
        let is_ingress =
            |pid: &u32| fs::read(format!("/proc/{pid}/comm")).is_ok_and(|it| it == b"minijob ingress\n");
        self.netns.pids().into_iter().filter(is_ingress).collect()
    }
}
