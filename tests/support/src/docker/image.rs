//! Images that are made on the spot: a static busybox, and what an image may say of its containers.

use std::fs::{Permissions, read, write};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::Engine;
use super::registry::AUTH;

impl Engine {
    /// Makes an image named `REPO:TAG` of a static busybox with all its programs. `config` is that of the image format: `{"User": "nobody",
    /// "StopSignal": "SIGUSR1", "Entrypoint": ["sleep"], "Healthcheck": {"Test": ["CMD", "true"], "Interval": 1000000000}}`; without `Cmd` and
    /// `Entrypoint` a container must name its command.
    ///
    /// # Panics
    /// When there is no static busybox, or the engine refuses.
    pub fn image(&self, name: &str, config: &Value) {
        let root = tempfile::tempdir().expect("a directory");
        busybox(root.path());
        self.image_of(root.path(), name, config).unwrap_or_else(|error| panic!("the image {name}: {error}"));
    }

    /// Makes an image of what is in a directory.
    ///
    /// # Errors
    /// When the engine refuses.
    ///
    /// # Panics
    /// When the disk is full.
    pub fn image_of(&self, root: &Path, name: &str, config: &Value) -> Result<(), String> {
        let dir = tempfile::tempdir().expect("a directory");
        let at = |name: &str| dir.path().join(name);
        tar(root, &at("layer.tar"));
        let sum = Command::new("sha256sum").arg(at("layer.tar")).output().expect("there is sha256sum").stdout;
        let layer = format!("sha256:{}", String::from_utf8_lossy(&sum[..64]));
        let arch = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
        let rootfs = json!({ "type": "layers", "diff_ids": [layer] });
        let image = json!({ "architecture": arch, "os": "linux", "config": config, "rootfs": rootfs });
        let manifest = json!([{ "Config": "image.json", "RepoTags": [name], "Layers": ["layer.tar"] }]);
        write(at("image.json"), image.to_string()).expect("writable");
        write(at("manifest.json"), manifest.to_string()).expect("writable");
        let whole = tempfile::NamedTempFile::new().expect("a file");
        tar(dir.path(), whole.path());
        let bytes = read(whole.path()).expect("readable");
        self.follow("POST /images/load?quiet=1", &["Content-Type: application/x-tar"], &bytes).map(drop)
    }

    /// Pulls an image as `docker pull` would, with the password of registries that have one or without.
    ///
    /// # Errors
    /// What the engine says when it cannot.
    pub fn pull(&self, name: &str, has_password: bool) -> Result<(), String> {
        let (repo, tag) = name.rsplit_once(':').expect("an image for tests has a tag");
        let auth = if has_password { AUTH } else { "X-Registry-Auth: e30=" };
        self.follow(&format!("POST /images/create?fromImage={repo}&tag={tag}"), &[auth], b"").map(drop)
    }

    /// Removes an image, if it is there.
    pub fn forget_image(&self, name: &str) {
        self.ask(&format!("DELETE /images/{name}?force=1"), &[], b"").ok();
    }
}

/// Fills the root directory of the image.
fn busybox(root: &Path) {
    let at = |name: &str| root.join(name);
    for (dir, mode) in [(".", 0o755), ("bin", 0o755), ("etc", 0o755), ("tmp", 0o1777)] {
        std::fs::create_dir_all(at(dir)).expect("writable");
        std::fs::set_permissions(at(dir), Permissions::from_mode(mode)).expect("ours");
    }
    let own = ["/bin/busybox", "/usr/bin/busybox"].into_iter().map(Path::new).find(|path| path.is_file());
    let own = own.expect("there is no busybox: tests/run installs busybox-static");
    std::fs::copy(own, at("bin/busybox")).expect("readable");
    let programs = Command::new(own).arg("--list").output().expect("it runs").stdout;
    for program in String::from_utf8_lossy(&programs).lines().filter(|name| *name != "busybox") {
        symlink("busybox", at("bin").join(program)).expect("each is there once");
    }
    write(at("etc/passwd"), "root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n").expect("writable");
    write(at("etc/group"), "root:x:0:\nnogroup:x:65534:\n").expect("writable");
}

/// Packs what is in a directory, the same for the same files.
fn tar(from: &Path, to: &Path) {
    let mut tar = Command::new("tar");
    tar.args(["--owner=0", "--group=0", "--mtime=@0", "--sort=name", "-cf"])
        .arg(to)
        .arg("-C")
        .arg(from)
        .arg(".");
    assert!(tar.status().expect("there is tar").success(), "{}", from.display());
}
