//! A registry of images on a loopback port of an engine's network: Debian's `docker-registry`.

use std::fs::File;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::Engine;

/// Who may use a registry with a password.
pub const USER: &str = "minijob";
/// Their password.
pub const PASSWORD: &str = "open sesame";

/// Both as a registry with a password keeps them, by bcrypt.
const HTPASSWD: &str = "minijob:$2b$04$2sYwu.eVWVFwLmhf0iSjz.FJ4OUnuHMUmiaaW8QzBsLUiv9R62UcO\n";
/// Both as an engine is told them: `{"username":"minijob","password":"open sesame"}` in base64.
pub(super) const AUTH: &str =
    "X-Registry-Auth: eyJ1c2VybmFtZSI6Im1pbmlqb2IiLCJwYXNzd29yZCI6Im9wZW4gc2VzYW1lIn0=";

/// Until a registry listens.
const LISTENS_WITHIN: Duration = Duration::from_secs(20);

/// A running registry. Dropped, it is gone with all its images.
pub struct Registry {
    child: Child,
    addr: String,
    _dir: tempfile::TempDir,
}

impl Registry {
    /// Starts an empty registry that an engine reaches without TLS; with `has_password` it asks for [`USER`] and [`PASSWORD`].
    ///
    /// # Panics
    /// When there is none, or it does not listen; with what it said.
    #[must_use]
    pub fn start(engine: &Engine, has_password: bool) -> Self {
        let beside = engine.own.dir.clone();
        let dir = tempfile::Builder::new().prefix("registry-").tempdir_in(beside).expect("writable");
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
        let mut command = engine.own.hold.command(program);
        command.arg("serve").arg(at("config.yml")).stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(File::create(at("log")).expect("writable"));
        let mut child = command.spawn().expect("the registry starts");
        let begun = Instant::now();
        loop {
            let log = std::fs::read_to_string(at("log")).unwrap_or_default();
            let told = log.split_once("listening on ").map(|(_, rest)| rest);
            let addr =
                told.and_then(|rest| rest.split_once(['"', ',', ' ', '\n'])).map(|(addr, _)| addr.to_owned());
            if let Some(addr) = addr {
                return Self { child, addr, _dir: dir };
            }
            let ended = child.try_wait().ok().flatten();
            assert!(ended.is_none() && begun.elapsed() < LISTENS_WITHIN, "no registry ({ended:?}): {log}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Returns its address as it stands in the names of its images: `127.0.0.1:40123`.
    #[must_use]
    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// Pushes an image that the engine has as `name`, such as `app:1`, and returns its full name in this registry and its digest. The
    /// engine forgets the full name, and would have to pull it.
    ///
    /// # Panics
    /// When the engine or the registry refuses.
    pub fn push(&self, engine: &Engine, image: &str, name: &str) -> (String, String) {
        let (repo, tag) = name.split_once(':').expect("an image for tests has a tag");
        let (repo, full) = (format!("{}/{repo}", self.addr), format!("{}/{name}", self.addr));
        let pushed = engine
            .call(&format!("POST /images/{image}/tag?repo={repo}&tag={tag}"), &Value::Null)
            .and_then(|_| engine.follow(&format!("POST /images/{repo}/push?tag={tag}"), &[AUTH], b""))
            .unwrap_or_else(|error| panic!("{full}: {error}"));
        engine.forget_image(&full);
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
