//! Finds the binary for a host's architecture, and installs it.

use std::path::Path;
use std::process::Command;

use images::digest_of;
use proto::error::{Error, io_message};

use super::host::Host;

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");
pub(super) const PROGRAM: &str = "/usr/local/bin/minijob";

pub(super) struct Binary {
    bytes: Vec<u8>,
    pub(super) sha256: String,
}

impl Binary {
    /// Takes the binary from `release`, which is a directory or a URL. Without one, this program is used if it fits,
    /// and otherwise the current directory.
    pub(super) fn find(architecture: &str, release: Option<&str>) -> Result<Self, Error> {
        let fits = cfg!(feature = "daemons") && architecture == std::env::consts::ARCH;
        let bytes = match release {
            None if fits => std::fs::read("/proc/self/exe").map_err(|cause| cause.to_string()),
            _ => unpack(release.unwrap_or("."), architecture),
        };

        let bytes = bytes.map_err(|cause| {
            Error::refused(format!("cannot get minijob {VERSION} for Linux on {architecture}: {cause}")).hint(
                "pass the directory or the URL of the release files with --release; nothing was changed",
            )
        })?;
        Ok(Self { sha256: digest_of(&bytes).hex().to_owned(), bytes })
    }

    /// Replaces the host's binary once the new one is complete and runs there.
    pub(super) fn install(&self, host: &Host) -> Result<(), Error> {
        let script = format!(
            r#"new=$(mktemp {PROGRAM}.XXXXXX); trap 'rm -f "$new"' EXIT; trap 'exit 1' HUP PIPE TERM
            cat >"$new"; echo "{}  $new" | sha256sum -c >&2
            chmod 755 "$new"; "$new" version; sync "$new"; mv -f "$new" {PROGRAM}"#,
            self.sha256
        );
        host.run_with_input(&script, &self.bytes).map(drop)
    }
}

fn unpack(release: &str, architecture: &str) -> Result<Vec<u8>, String> {
    let name = format!("minijob-{VERSION}-linux-{architecture}.tar.gz");
    let tarball = fetch(release, &name)?;
    let expected = format!("{}  {name}", digest_of(&tarball).hex());
    if !String::from_utf8_lossy(&fetch(release, "SHA256SUMS")?).lines().any(|line| line == expected) {
        return Err(format!("{name} does not match its checksum in SHA256SUMS"));
    }

    let file = tempfile::NamedTempFile::new().map_err(|cause| cause.to_string())?;
    std::fs::write(&file, tarball).map_err(|cause| cause.to_string())?;
    output_of(Command::new("tar").arg("-xzOf").arg(file.path()).arg(format!("minijob-{VERSION}/bin/minijob")))
}

fn fetch(release: &str, name: &str) -> Result<Vec<u8>, String> {
    let path = Path::new(release).join(name);
    let fetched = if release.contains("://") {
        output_of(
            Command::new("curl")
                .args(["--fail", "--silent", "--show-error", "--location", "--url"])
                .arg(&path),
        )
    } else {
        std::fs::read(&path).map_err(|cause| io_message(&cause).to_string())
    };
    fetched.map_err(|cause| format!("{}: {cause}", path.display()))
}

fn output_of(command: &mut Command) -> Result<Vec<u8>, String> {
    let output = command
        .output()
        .map_err(|cause| format!("cannot run {}: {cause}", command.get_program().display()))?;
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }
}
