//! Runs Debian's `docker-registry` on a loopback port in a Docker daemon's network namespace.

use std::fs::File;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::DockerDaemon;

/// The user name for password-protected registries.
pub const USER: &str = "minijob";
/// The password of that user.
pub const PASSWORD: &str = "open sesame";

/// The credentials as an htpasswd entry, hashed with bcrypt.
const HTPASSWD: &str = "minijob:$2b$04$2sYwu.eVWVFwLmhf0iSjz.FJ4OUnuHMUmiaaW8QzBsLUiv9R62UcO\n";
/// The credentials as a Docker API header: `{"username":"minijob","password":"open sesame"}` in base64.
pub(super) const AUTH: &str =
    "X-Registry-Auth: eyJ1c2VybmFtZSI6Im1pbmlqb2IiLCJwYXNzd29yZCI6Im9wZW4gc2VzYW1lIn0=";

const STARTUP_TIMEOUT: Duration = Duration::from_secs(20);

/// A running registry. Dropping it stops the process and deletes its images.
pub struct Registry {
    child: Child,
    addr: String,
    _dir: tempfile::TempDir,
}

impl Registry {
    /// Starts an empty registry without TLS. With `has_password`, it requires [`USER`] and [`PASSWORD`].
    ///
    /// # Panics
    /// If the registry is not installed or does not start listening.
    #[must_use]
    pub fn start(docker: &DockerDaemon, has_password: bool) -> Self {
        let parent = docker.dockerd.dir.clone();
        let dir = tempfile::Builder::new().prefix("registry-").tempdir_in(parent).expect("writable");
        let at = |name: &str| dir.path().join(name);
        let mut config = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}, delete: {{enabled: true}}}}\nhttp: {{addr: '127.0.0.1:0'}}\n",
            at("images").display()
        );
        if has_password {
            config.push_str(&format!(
                "auth: {{htpasswd: {{realm: tests, path: {}}}}}\n",
                at("htpasswd").display()
            ));
            std::fs::write(at("htpasswd"), HTPASSWD).expect("writable");
        }
        std::fs::write(at("config.yml"), config).expect("writable");
        let program = &crate::paths::peer("docker-registry");
        let mut command = docker.dockerd.namespaces.command(program);
        command.arg("serve").arg(at("config.yml")).stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(File::create(at("log")).expect("writable"));
        let mut child = command.spawn().expect("the registry starts");
        let start = Instant::now();
        loop {
            let log = std::fs::read_to_string(at("log")).unwrap_or_default();
            let after_prefix = log.split_once("listening on ").map(|(_, rest)| rest);
            let addr = after_prefix
                .and_then(|rest| rest.split_once(['"', ',', ' ', '\n']))
                .map(|(addr, _)| addr.to_owned());
            if let Some(addr) = addr {
                return Self { child, addr, _dir: dir };
            }
            let exit_status = child.try_wait().ok().flatten();
            assert!(
                exit_status.is_none() && start.elapsed() < STARTUP_TIMEOUT,
                "the registry did not start ({exit_status:?}): {log}"
            );
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Returns the address that prefixes image names, such as `127.0.0.1:40123`.
    #[must_use]
    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// Pushes the local `image` as `name`, such as `app:1`, and returns its full name in this registry and
    /// its digest. The full name is then removed from the daemon, so using it requires a pull.
    ///
    /// # Panics
    /// If the daemon or the registry rejects the push.
    pub fn push(&self, docker: &DockerDaemon, image: &str, name: &str) -> (String, String) {
        let (repo, tag) = name.split_once(':').expect("an image for tests has a tag");
        let (repo, full) = (format!("{}/{repo}", self.addr), format!("{}/{name}", self.addr));
        let pushed = docker
            .call(&format!("POST /images/{image}/tag?repo={repo}&tag={tag}"), &Value::Null)
            .and_then(|_| docker.follow(&format!("POST /images/{repo}/push?tag={tag}"), &[AUTH], b""))
            .unwrap_or_else(|error| panic!("{full}: {error}"));
        docker.remove_image(&full);
        let digest = pushed["aux"]["Digest"].as_str();
        (full.clone(), digest.unwrap_or_else(|| panic!("{full} has no digest: {pushed}")).to_owned())
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
