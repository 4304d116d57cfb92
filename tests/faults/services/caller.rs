//! Tasks that run the test's shell commands, and the connections that they open.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicU16, Ordering};

use support::wait::until;

use super::jobs::{self, Driver};
use crate::cluster::{Cluster, LONG_TIMEOUT};
use crate::net::Netns;

/// A task that runs `probe shell` on a static port.
#[derive(Clone, Debug)]
pub struct Caller {
    admin: Netns,
    address: String,
    node: String,
    pub port: u16,
}

/// A shell in a caller's task.
pub struct Session(BufReader<TcpStream>);

/// A connection that a caller keeps open.
pub struct Connection {
    session: Session,
    pub peer: Greeting,
}

/// The line with which `probe serve` identifies its task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Greeting {
    /// `NAMESPACE/JOB/GROUP`.
    pub group: String,
    pub slot: u32,
    pub node: String,
    /// The number from [`jobs::version`], or 0.
    pub version: u32,
    pub alloc: String,
}

impl Greeting {
    pub(super) fn parse(line: &str) -> Result<Self, String> {
        let parse = || {
            let [group, slot, node, version, alloc] = line.split(' ').collect::<Vec<_>>()[..] else {
                return None;
            };
            let (slot, version) = (slot.parse().ok()?, version.parse().ok()?);
            Some(Self { group: group.into(), slot, node: node.into(), version, alloc: alloc.into() })
        };
        parse().ok_or_else(|| line.to_owned())
    }
}

impl Cluster {
    /// Reserves a port for a caller on a host. The test then runs [`Caller::job`], or another task that listens on the port.
    pub fn caller(&self, number: usize) -> Caller {
        static NEXT_PORT: AtomicU16 = AtomicU16::new(7000);
        let (host, port) = (&self.hosts[number], NEXT_PORT.fetch_add(1, Ordering::Relaxed));
        Caller { admin: self.net.admin_netns().clone(), address: host.address(), node: host.node(), port }
    }
}

impl Caller {
    /// Returns the caller's job, with extra YAML keys appended.
    pub fn job(&self, name: &str, driver: Driver, more: &str) -> String {
        let Self { node, port, .. } = self;
        let task = jobs::probe(driver, &format!("shell, '{port}'"));
        format!("name: {name}\nnode: {node}\n{task}\nports: {{shell: {{static: {port}}}}}\n{more}\n")
    }

    /// Returns the caller on another host that listens on the same port, as the tasks of a system job do.
    pub fn on(&self, cluster: &Cluster, number: usize) -> Self {
        Self { port: self.port, ..cluster.caller(number) }
    }

    /// Starts a shell command, which reads the lines that the session sends after its first output.
    pub fn start(&self, command: &str) -> Session {
        until(LONG_TIMEOUT, "the caller accepts commands", || {
            let stream = self.admin.connect(&self.address, self.port).map_err(|error| error.to_string())?;
            stream.set_read_timeout(Some(LONG_TIMEOUT)).expect("a valid timeout");
            let mut session = Session(BufReader::new(stream));
            // Docker accepts connections to a published port before the container listens.
            session.send(&format!("echo started; {command}; exit"));
            session.line().map(|_| session)
        })
    }

    /// Runs a shell command and returns its trimmed output, as an error if the command fails.
    pub fn run(&self, command: &str) -> Result<String, String> {
        let mut output = String::new();
        let mut session = self.start(&format!("({command}) </dev/null; echo \"exit $?\""));
        session.0.read_to_string(&mut output).map_err(|error| format!("{command}: {error}: {output}"))?;
        let (text, code) = output.trim().rsplit_once("exit ").ok_or_else(|| output.clone())?;
        if code == "0" { Ok(text.trim().to_owned()) } else { Err(text.trim().to_owned()) }
    }

    /// Repeats a shell command until its result is the expected one.
    pub fn wait_for(&self, command: &str, expected: Result<&str, &str>) {
        until(LONG_TIMEOUT, &format!("`{command}` on {} returns {expected:?}", self.node), || {
            let result = self.run(command);
            if result.as_deref().map_err(String::as_str) == expected {
                Ok(())
            } else {
                Err(format!("{result:?}"))
            }
        });
    }

    /// Returns the addresses of a name, one per line.
    pub fn resolve(&self, name: &str) -> Result<String, String> {
        self.run(&format!("probe resolve {name}"))
    }

    /// Connects once to `NAME:PORT`.
    pub fn get(&self, target: &str) -> Result<Greeting, String> {
        Greeting::parse(&self.run(&format!("probe get {}", target.replace(':', " ")))?)
    }

    /// Waits until a connection to `NAME:PORT` succeeds.
    pub fn reach(&self, target: &str) -> Greeting {
        until(LONG_TIMEOUT, &format!("a caller on {} reaches {target}", self.node), || self.get(target))
    }

    /// Waits until `count` different allocations have answered at `NAME:PORT`, and returns them.
    pub fn reach_all(&self, target: &str, count: usize) -> Vec<Greeting> {
        let mut seen = std::collections::BTreeSet::new();
        until(LONG_TIMEOUT, &format!("{count} copies have answered at {target}"), || {
            seen.insert(self.get(target)?);
            if seen.len() == count { Ok(()) } else { Err(format!("{seen:?}")) }
        });
        seen.into_iter().collect()
    }

    /// Waits until `connect` to `NAME:PORT` fails as it does for a closed port.
    pub fn wait_refused(&self, target: &str) {
        self.wait_for(&format!("probe get {}", target.replace(':', " ")), Err("connect: Connection refused"));
    }

    /// Opens a connection to `NAME:PORT`. Tries again until the connection reaches a task that is `wanted`.
    pub fn open(&self, target: &str, wanted: impl Fn(&Greeting) -> bool) -> Connection {
        until(LONG_TIMEOUT, &format!("a caller on {} is connected to {target}", self.node), || {
            let mut session = self.start(&format!("exec probe pipe {}", target.replace(':', " ")));
            let peer = Greeting::parse(&session.line()?)?;
            if wanted(&peer) { Ok(Connection { session, peer }) } else { Err(format!("{peer:?}")) }
        })
    }
}

impl Session {
    /// A failure shows in the next read.
    fn send(&mut self, line: &str) {
        self.0.get_mut().write_all(format!("{line}\n").as_bytes()).ok();
    }

    /// Waits for the next line of output.
    pub fn line(&mut self) -> Result<String, String> {
        let mut line = String::new();
        match self.0.read_line(&mut line) {
            Ok(0) => Err("the command has ended".into()),
            Ok(_) => Ok(line.trim_end().to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns a function that ends the command's standard input.
    pub(super) fn input_closer(&self) -> impl FnOnce() + use<> {
        let stream = self.0.get_ref().try_clone().expect("a descriptor");
        move || drop(stream.shutdown(Shutdown::Write))
    }
}

impl Connection {
    /// Sends a line and waits for its echo.
    pub fn echo(&mut self) -> Result<(), String> {
        self.session.send("ping");
        let line = self.session.line()?;
        if line == "ping" { Ok(()) } else { Err(line) }
    }

    /// Waits without sending anything until the connection ends, and returns the reason that the caller sees.
    pub fn wait_closed(mut self) -> String {
        let line = self.session.line().expect("the connection ends");
        line.trim_start_matches("relay: ").to_owned()
    }
}
