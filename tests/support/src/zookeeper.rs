//! A single Zookeeper server on a free port, from the Debian package that `tests/run` installs. It exits with
//! its test.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use crate::daemon::Daemon;
use crate::wait::{DEFAULT_TIMEOUT, until};

const LIBRARY: &str = "/usr/share/java/zookeeper.jar";
const CLIENT: &str = "/usr/share/zookeeper/bin/zkCli.sh";

/// A running Zookeeper server.
pub struct Zookeeper {
    _dir: tempfile::TempDir,
    addr: String,
    _daemon: Daemon,
}

impl Zookeeper {
    /// Starts Zookeeper and waits until it responds.
    ///
    /// # Panics
    /// If Zookeeper is not installed or does not respond.
    #[must_use]
    pub fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("minijob-zookeeper-").tempdir().expect("a directory");
        let free = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = free.local_addr().expect("it is bound").port();
        drop(free);
        let file = dir.path().join("zoo.cfg");
        let text = format!(
            "dataDir={}\nclientPort={port}\nclientPortAddress=127.0.0.1\ntickTime=500\nmaxSessionTimeout=20000\nadmin.enableServer=false\n4lw.commands.whitelist=*\n",
            dir.path().display()
        );
        std::fs::write(&file, text).expect("write the configuration");
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "java", "-Xmx128m", "-cp", LIBRARY]);
        command.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain").arg(file);
        let daemon = Daemon::spawn(command);
        let zoo = Self { _dir: dir, addr: format!("127.0.0.1:{port}"), _daemon: daemon };
        until(DEFAULT_TIMEOUT * 3, "Zookeeper answers", || match zoo.admin_command("ruok")?.as_str() {
            "imok" => Ok(()),
            other => Err(format!("{other:?}; {}", zoo._daemon.logs())),
        });
        zoo
    }

    /// Returns the client address as `host:port`.
    #[must_use]
    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// Returns the sorted paths of all ephemeral znodes.
    ///
    /// # Errors
    /// If Zookeeper does not respond.
    pub fn ephemeral(&self) -> Result<Vec<String>, String> {
        let dump = self.admin_command("dump")?;
        let mut paths: Vec<String> =
            dump.lines().map(str::trim).filter(|line| line.starts_with('/')).map(str::to_owned).collect();
        paths.sort_unstable();
        Ok(paths)
    }

    /// Reads the JSON data of a znode with the official Zookeeper client.
    ///
    /// # Panics
    /// If the client cannot be run or prints no JSON.
    #[must_use]
    pub fn read(&self, path: &str) -> String {
        let output = Command::new(CLIENT).args(["-server", &self.addr, "get", path]).output();
        let output = output.expect("Zookeeper is installed");
        let output = String::from_utf8_lossy(&output.stdout).into_owned();
        output.lines().find(|line| line.starts_with('{')).map_or_else(|| panic!("{output}"), str::to_owned)
    }

    /// Sends a four-letter command and returns the response.
    fn admin_command(&self, word: &str) -> Result<String, String> {
        let mut stream = TcpStream::connect(&self.addr).map_err(|error| error.to_string())?;
        // During startup, Zookeeper accepts connections but does not respond.
        stream.set_read_timeout(Some(Duration::from_secs(2))).expect("the timeout is not zero");
        let mut response = String::new();
        let result = stream.write_all(word.as_bytes()).and_then(|()| stream.read_to_string(&mut response));
        result.map(|_| response).map_err(|error| error.to_string())
    }
}
