//! A ZooKeeper for tests: Debian's, which `tests/run` installs. One server on a free port; nothing of it outlives its test.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use crate::daemon::Daemon;
use crate::wait::{SOON, until};

const LIBRARY: &str = "/usr/share/java/zookeeper.jar";

/// See the module.
pub struct ZooKeeper {
    _dir: tempfile::TempDir,
    addr: String,
    _daemon: Daemon,
}

impl ZooKeeper {
    /// Starts one and waits until it answers.
    ///
    /// # Panics
    /// When there is none, or it does not answer.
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
        std::fs::write(&file, text).expect("ours");
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "java", "-Xmx128m", "-cp", LIBRARY]);
        command.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain").arg(file);
        let daemon = Daemon::spawn(command);
        let zoo = Self { _dir: dir, addr: format!("127.0.0.1:{port}"), _daemon: daemon };
        until(SOON * 3, "ZooKeeper answers", || match zoo.word("ruok")?.as_str() {
            "imok" => Ok(()),
            other => Err(format!("{other:?}; {}", zoo._daemon.said())),
        });
        zoo
    }

    /// Returns where it listens, as `host:port`.
    #[must_use]
    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// Returns the nodes that go with a session.
    ///
    /// # Errors
    /// When it does not answer.
    pub fn ephemeral(&self) -> Result<Vec<String>, String> {
        let dump = self.word("dump")?;
        let mut paths: Vec<String> =
            dump.lines().map(str::trim).filter(|line| line.starts_with('/')).map(str::to_owned).collect();
        paths.sort_unstable();
        Ok(paths)
    }

    /// Returns what a node says, as ZooKeeper's own client reads it.
    ///
    /// # Panics
    /// When that does not run.
    #[must_use]
    pub fn read(&self, path: &str) -> String {
        let mut client = Command::new("java");
        client.args([
            "-cp",
            LIBRARY,
            "org.apache.zookeeper.ZooKeeperMain",
            "-server",
            &self.addr,
            "get",
            path,
        ]);
        let said = client.output().expect("java is there");
        let said = String::from_utf8_lossy(&said.stdout).into_owned();
        said.lines().find(|line| line.starts_with('{')).map_or_else(|| panic!("{said}"), str::to_owned)
    }

    /// One of its words of four letters.
    fn word(&self, word: &str) -> Result<String, String> {
        let mut stream = TcpStream::connect(&self.addr).map_err(|error| error.to_string())?;
        // While it begins it takes connections and answers nothing on them.
        stream.set_read_timeout(Some(Duration::from_secs(2))).expect("it is no zero");
        let mut answer = String::new();
        let asked = stream.write_all(word.as_bytes()).and_then(|()| stream.read_to_string(&mut answer));
        asked.map(|_| answer).map_err(|error| error.to_string())
    }
}
