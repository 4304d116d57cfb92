//! Runs commands on one host through the user's `ssh`.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use proto::error::{Error, io_message};

use crate::address::is_ssh_destination;

/// The exit code of `ssh` itself.
const SSH_FAILED: i32 = 255;
const SHOWN_LINES: usize = 15;

/// An item of `--ssh`.
#[derive(Clone, Debug)]
pub struct Destination {
    /// `[USER@]HOST`.
    pub(super) login: String,
    /// The address for the other hosts, if the user has chosen one.
    pub(super) address: Option<IpAddr>,
}

#[derive(Debug)]
pub(super) struct Host {
    pub(super) destination: Destination,
    /// The output of `inspect.sh`.
    pub(super) facts: BTreeMap<String, String>,
    /// The socket of the connection that all commands share, so that `ssh` asks for a passphrase only once.
    pub(super) control: PathBuf,
}

impl Destination {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (login, address) =
            text.split_once('=').map_or((text, None), |(login, address)| (login, Some(address)));
        let login = login.replace(['[', ']'], "");
        if !is_ssh_destination(&login) || login.matches(':').count() == 1 {
            return Err("write `USER@HOST`; a port and other options belong in ~/.ssh/config".to_owned());
        }

        let parse = |text: &str| {
            text.trim_matches(['[', ']']).parse().map_err(|_| format!("`{text}` is not an IP address"))
        };
        Ok(Self { login, address: address.map(parse).transpose()? })
    }
}

impl Host {
    /// Logs in, and reads the facts.
    pub(super) fn inspect(destination: &Destination, control: &Path) -> Result<Self, Error> {
        let mut host =
            Self { destination: destination.clone(), facts: BTreeMap::new(), control: control.to_owned() };
        let login = host.as_user(
            r#"echo "ssh=$SSH_CONNECTION"; if [ "$(id -u)" = 0 ] || sudo -n true; then echo root=yes; fi"#,
            &[],
        )?;
        if !login.contains("root=yes") {
            return Err(Error::refused(format!(
                "{host}: log in as root, or as a user whose `sudo` needs no password"
            )));
        }

        let lines = login + "\n" + &host.run(include_str!("inspect.sh"))?;
        host.facts = lines
            .lines()
            .filter_map(|line| line.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        Ok(host)
    }

    /// Returns an empty string for a missing fact.
    pub(super) fn fact(&self, name: &str) -> &str {
        self.facts.get(name).map_or("", String::as_str)
    }

    pub(super) fn has(&self, fact: &str) -> bool {
        self.facts.contains_key(fact)
    }

    pub(super) fn is_configured(&self) -> bool {
        self.has("servers") || self.has("join")
    }

    pub(super) fn name(&self) -> &str {
        self.fact("name")
    }

    pub(super) fn own_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.fact("addresses").split(' ').flat_map(str::parse)
    }

    /// Returns the address at which the connection has arrived.
    pub(super) fn arrival_address(&self) -> Option<IpAddr> {
        self.fact("ssh").split(' ').nth(2)?.parse().ok()
    }

    /// Returns the address to which `ssh` connects. Behind NAT, the host itself does not know it.
    pub(super) fn public_address(&self) -> Option<IpAddr> {
        let settings = Command::new("ssh").args(["-G", "--", &self.destination.login]).output().ok()?.stdout;
        let settings = String::from_utf8_lossy(&settings);
        let name = settings.lines().find_map(|line| line.strip_prefix("hostname "))?;

        // Hosts with both kinds of addresses must agree on one, so IPv4 comes first.
        let resolved = (name, 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip());
        resolved.filter(|address| !address.is_loopback()).min().or(self.arrival_address())
    }

    /// Runs a script as root, which stops at the first failure. Returns its output.
    pub(super) fn run(&self, script: &str) -> Result<String, Error> {
        self.run_with_input(script, &[])
    }

    /// Use `input` for secrets, because `sudo` logs the script.
    pub(super) fn run_with_input(&self, script: &str, input: &[u8]) -> Result<String, Error> {
        let script = quote(&format!("PATH=/usr/local/bin:/usr/sbin:/sbin:$PATH; umask 022; {script}"));
        self.as_user(&format!(r#"[ "$(id -u)" = 0 ] || set -- sudo -n -H; "$@" sh -ec {script}"#), input)
    }

    fn as_user(&self, script: &str, input: &[u8]) -> Result<String, Error> {
        // The user's shell may print a greeting before the output.
        const START: &str = "--minijob--";
        let cannot_run = |cause| Error::refused(format!("cannot run `ssh`: {}", io_message(&cause)));

        let mut ssh = self.ssh();
        ssh.args([
            "-T",
            "--",
            &self.destination.login,
            "sh",
            "-c",
            &quote(&format!("echo {START}; {script}")),
        ]);
        let mut child = ssh
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(cannot_run)?;

        // If the script has stopped reading, its exit status says why.
        child.stdin.take().map(|mut stdin| stdin.write_all(input));
        let output = child.wait_with_output().map_err(cannot_run)?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout)
                .rsplit(START)
                .next()
                .unwrap_or_default()
                .trim()
                .to_owned());
        }

        let mut lines: Vec<String> =
            String::from_utf8_lossy(&output.stderr).lines().map(|line| line.trim().to_owned()).collect();
        if output.status.code() == Some(SSH_FAILED) {
            return Err(Error::refused(format!(
                "{self}: {}",
                lines.pop().unwrap_or_else(|| "the connection broke".to_owned())
            )));
        }
        lines.drain(..lines.len().saturating_sub(SHOWN_LINES));
        Err(Error::refused(format!("{self}: a command has failed")).details(lines))
    }

    fn ssh(&self) -> Command {
        let options = [
            "ControlMaster=auto",
            "ControlPersist=300",
            "ConnectTimeout=10",
            "ServerAliveInterval=10",
            "RemoteCommand=none",
        ];
        let mut ssh = Command::new("ssh");
        ssh.arg("-S").arg(&self.control).args(options.map(|option| format!("-o{option}")));
        ssh
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if self.control.exists() {
            self.ssh().args(["-O", "exit", "--", &self.destination.login]).output().ok();
        }
    }
}

impl std::fmt::Display for Host {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.destination.login)
    }
}

/// Quotes a word for a shell. Backslashes stay outside of the quotes, because fish interprets them there.
pub(super) fn quote(text: &str) -> String {
    let escape = |character| match character {
        '\'' | '\\' => format!(r"'\{character}'"),
        _ => character.to_string(),
    };
    format!("'{}'", text.chars().map(escape).collect::<String>())
}
