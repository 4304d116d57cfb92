//! The messages on the control socket of a network process, `PID.sock` in a directory that only root can open.
//!
//! After an upgrade, the agent also controls processes of older versions. A receiver therefore skips the messages
//! that it cannot decode.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client_core::names::local::Description;
use proto::catalog::Change;
use proto::encoding;
use proto::framing::Framing;
use proto::ids::{AllocId, NodeId};
use proto::ingress::{TrafficReport, Value};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

/// The first argument of a network process.
pub const SUBCOMMAND: &str = "network";

/// The two kinds of process. Each has a directory of that name in the data directory.
pub const NETWORK: &str = "network";
pub const INGRESS: &str = "ingress";

/// The largest message is the complete catalog, which takes about 200 bytes for each allocation of the cluster.
const MAX_MESSAGE_BYTES: usize = 256 << 20;
const FRAMING: Framing = Framing::new(MAX_MESSAGE_BYTES);

/// The arguments of a network process. The agent replaces a process whose settings differ from its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The absolute path of the agent's data directory.
    pub data_dir: PathBuf,
    pub node: NodeId,
    /// The port for connections from other nodes, or 0 in a cluster without TLS.
    pub port: u16,
    /// Identifies the executable file.
    pub binary: String,
    /// Makes the process an ingress process, which serves routes instead of service names.
    pub ingress: Option<IngressAddresses>,
    /// The ports of the TCP routes, on the address of HTTP. The process cannot bind more once it has dropped root.
    #[serde(default)]
    pub tcp_ports: BTreeSet<u16>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressAddresses {
    pub http: SocketAddr,
    /// `None` under `minijob dev`.
    pub https: Option<SocketAddr>,
}

/// The only message on the standard output of a network process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Started {
    Listening,
    PortInUse(u16),
    /// Holds the reason why the process cannot start.
    Failed(String),
}

/// A message to a network process. The first one on a connection is `Attach` or `ShareSockets`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// The sender is the agent. The answer is [`Event::Attached`].
    Attach,
    Catalog(Vec<Change>),
    /// Adds or replaces an allocation.
    Alloc(AllocId, Box<Description>),
    /// Removes all allocations except these.
    Retain(BTreeSet<AllocId>),
    /// The node's key and certificate, and the trusted CAs, in PEM. An ingress process gets only a delegated key.
    Credentials {
        identity: Value,
        trust: String,
    },
    /// The process has received all allocations and the catalog, and may accept connections.
    Synced,
    /// Asks for [`Event::Done`] with this number once the condition holds.
    Wait(u64, Condition),
    /// Remove the firewall rules and exit.
    Quit,
    /// The sender is a successor. The answer is one byte with the listening sockets.
    ShareSockets,
    /// The successor accepts connections now.
    Retire,
    /// The agent has a session with the servers, so the catalog is up to date. It repeats this every second.
    InSession,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// The process has handled the preceding messages.
    Received,
    /// A task that starts now can resolve names, or the time has passed.
    Serving(Duration),
    /// The stop of the allocation need not wait for connections any longer, or the time has passed.
    Drained(AllocId, Duration),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    Attached {
        settings: Settings,
        is_retired: bool,
        /// The allocations that get new connections.
        ready: BTreeSet<AllocId>,
    },
    Done(u64),
    Problems(BTreeMap<String, String>),
    /// What the process has seen of routes and copies since its last report.
    Traffic(TrafficReport),
    /// A successor has taken over. The process exits after its last connection.
    Retired,
}

impl Settings {
    /// Returns the arguments that follow the name of the program.
    #[must_use]
    pub fn to_arguments(&self) -> Vec<std::ffi::OsString> {
        let mut arguments: Vec<std::ffi::OsString> = vec![
            SUBCOMMAND.into(),
            self.data_dir.clone().into(),
            self.node.to_string().into(),
            self.port.to_string().into(),
            self.binary.clone().into(),
        ];
        if let Some(IngressAddresses { http, https }) = self.ingress {
            arguments.push(http.to_string().into());
            if let Some(https) = https {
                arguments.push(https.to_string().into());
            }
        }
        arguments.extend(self.tcp_ports.iter().map(|port| port.to_string().into()));
        arguments
    }

    /// Reverses [`Self::to_arguments`]. Returns `None` for the arguments of any other command.
    #[must_use]
    pub fn from_arguments(mut arguments: impl Iterator<Item = std::ffi::OsString>) -> Option<Self> {
        arguments.next().filter(|command| command == SUBCOMMAND)?;
        let data_dir = arguments.next()?.into();
        let mut next = || arguments.next()?.into_string().ok();
        let node = next()?.parse().ok()?;
        let port = next()?.parse().ok()?;
        let binary = next()?;

        let rest: Vec<String> = std::iter::from_fn(next).collect();
        let mut addresses = rest.iter().filter_map(|text| text.parse().ok());
        let ingress = addresses.next().map(|http| IngressAddresses { http, https: addresses.next() });
        let tcp_ports = rest.iter().filter_map(|text| text.parse().ok()).collect();
        Some(Self { data_dir, node, port, binary, ingress, tcp_ports })
    }

    /// Returns [`NETWORK`] or [`INGRESS`].
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        if self.ingress.is_some() { INGRESS } else { NETWORK }
    }

    /// Returns the directory of the control sockets and the log.
    #[must_use]
    pub fn directory(&self) -> PathBuf {
        self.data_dir.join(self.kind())
    }
}

#[must_use]
pub fn socket_name(pid: u32) -> PathBuf {
    format!("{pid}.sock").into()
}

/// Returns the paths of the control sockets in `directory`, including those of processes that were killed.
#[must_use]
pub fn sockets(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "sock")).collect()
}

/// Writes one message. This function is not cancel safe.
///
/// # Errors
/// If the connection is closed or the message is too long.
pub async fn send(to: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let frame = FRAMING.encode(&encoding::encode(message))?;
    to.write_all(&frame).await
}

/// Reads the next message that this version knows. This function is not cancel safe.
///
/// # Errors
/// If the connection is closed or a message is too long.
pub async fn receive<T: DeserializeOwned>(from: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    loop {
        let body = crate::frames::read(FRAMING, from).await?;
        match encoding::decode(&body) {
            Ok(message) => return Ok(message),
            Err(error) => tracing::warn!(%error, "skipping a control message of another version"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unknown_message_is_skipped_and_oversized_message_is_refused() {
        let mut bytes = Vec::new();
        send(&mut bytes, &"AddedLater").await.unwrap();
        send(&mut bytes, &Request::Synced).await.unwrap();
        bytes.extend(u32::MAX.to_be_bytes());
        let mut reader = &bytes[..];
        assert_eq!(receive::<Request>(&mut reader).await.unwrap(), Request::Synced);
        assert_eq!(receive::<Request>(&mut reader).await.unwrap_err().kind(), io::ErrorKind::Other);
    }

    #[test]
    fn only_the_arguments_of_a_network_process_are_settings() {
        let ingress = Some(IngressAddresses { http: "[::]:80".parse().unwrap(), https: None });
        let settings = Settings {
            data_dir: "/a b".into(),
            node: NodeId(7),
            port: 0,
            binary: "1 2".into(),
            ingress,
            tcp_ports: [22, 25].into(),
        };
        let mut arguments = settings.to_arguments();
        assert_eq!(Settings::from_arguments(arguments.clone().into_iter()), Some(settings));
        arguments[0] = "run".into();
        assert_eq!(Settings::from_arguments(arguments.into_iter()), None);
    }
}
