//! Builds test images from a static busybox and an image configuration.

use std::fs::{Permissions, read, write};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::DockerDaemon;
use super::registry::AUTH;

impl DockerDaemon {
    /// Creates an image named `REPO:TAG` that contains a static busybox and all its applets. `config` uses
    /// the image configuration format, for example `{"User": "nobody", "StopSignal": "SIGUSR1", "Entrypoint":
    /// ["sleep"]}`. Without `Cmd` or `Entrypoint`, each container must specify a command.
    ///
    /// # Panics
    /// If no static busybox is installed or the daemon rejects the image.
    pub fn image(&self, name: &str, config: &Value) {
        self.image_with(name, config, |_| {});
    }

    /// Like [`Self::image`], with the files that `add` puts into the image's root directory.
    ///
    /// # Panics
    /// See [`Self::image`].
    pub fn image_with(&self, name: &str, config: &Value, add: impl FnOnce(&Path)) {
        let root = tempfile::tempdir().expect("a directory");
        busybox(root.path());
        add(root.path());
        self.image_from_dir(root.path(), name, config)
            .unwrap_or_else(|error| panic!("cannot create image {name}: {error}"));
    }

    /// Creates an image from the contents of a directory.
    ///
    /// # Errors
    /// If the daemon rejects the image.
    ///
    /// # Panics
    /// If the disk is full.
    pub fn image_from_dir(&self, root: &Path, name: &str, config: &Value) -> Result<(), String> {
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
        let archive = tempfile::NamedTempFile::new().expect("a file");
        tar(dir.path(), archive.path());
        let bytes = read(archive.path()).expect("readable");
        self.follow("POST /images/load?quiet=1", &["Content-Type: application/x-tar"], &bytes).map(drop)
    }

    /// Pulls an image as `docker pull` would. With `has_password`, it sends the test registry credentials.
    ///
    /// # Errors
    /// If the pull fails. The error contains the daemon's message.
    pub fn pull(&self, name: &str, has_password: bool) -> Result<(), String> {
        let (repo, tag) = name.rsplit_once(':').expect("an image for tests has a tag");
        let auth = if has_password { AUTH } else { "X-Registry-Auth: e30=" };
        self.follow(&format!("POST /images/create?fromImage={repo}&tag={tag}"), &[auth], b"").map(drop)
    }

    /// Removes an image if it exists.
    pub fn remove_image(&self, name: &str) {
        self.send(&format!("DELETE /images/{name}?force=1"), &[], b"").ok();
    }
}

/// Populates the image's root directory with busybox.
fn busybox(root: &Path) {
    let at = |name: &str| root.join(name);
    for (dir, mode) in [(".", 0o755), ("bin", 0o755), ("etc", 0o755), ("tmp", 0o1777)] {
        std::fs::create_dir_all(at(dir)).expect("writable");
        std::fs::set_permissions(at(dir), Permissions::from_mode(mode)).expect("set permissions");
    }
    let binary = ["/bin/busybox", "/usr/bin/busybox"].into_iter().map(Path::new).find(|path| path.is_file());
    let binary = binary.expect("busybox not found: tests/run installs busybox-static");
    std::fs::copy(binary, at("bin/busybox")).expect("readable");
    let programs = Command::new(binary).arg("--list").output().expect("it runs").stdout;
    for program in String::from_utf8_lossy(&programs).lines().filter(|name| *name != "busybox") {
        symlink("busybox", at("bin").join(program)).expect("applet names are unique");
    }
    write(at("etc/passwd"), "root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n").expect("writable");
    write(at("etc/group"), "root:x:0:\nnogroup:x:65534:\n").expect("writable");
}

/// Creates a reproducible tar archive of a directory.
fn tar(from: &Path, to: &Path) {
    let mut tar = Command::new("tar");
    // Docker 26 does not read the padding after the end of an archive, and then resets the connection.
    tar.arg("--blocking-factor=1");
    tar.args(["--numeric-owner", "--mtime=@0", "--sort=name", "-cf"]).arg(to).arg("-C").arg(from).arg(".");
    assert!(tar.status().expect("there is tar").success(), "{}", from.display());
}
