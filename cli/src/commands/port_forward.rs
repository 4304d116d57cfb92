//! `minijob port-forward`: leads a local port to a service. Each connection is an exec stream of its own, for which the
//! servers select a copy.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::BytesMut;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use proto::catalog::REPLICAS_SUFFIX;
use proto::error::{Error, Kind, io_message};
use proto::wire::v1::{self, exec_input, exec_output};
use rustix::net::sockopt::set_socket_linger;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::exec::{INPUT_CHUNK_BYTES, Input, Output, message};
use super::stream::{self, next};
use super::target::{self, TaskName};
use crate::api_client::{Servers, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Stderr};

/// Further connections wait in the listener's backlog.
const MAX_CONNECTIONS: usize = 100;

const EXAMPLES: &str = "\
Examples:
  minijob port-forward db 5432           Then run `psql -h localhost`
  minijob port-forward prod/db 15432:5432
  minijob port-forward shop/admin 0:80   Choose a free local port
  minijob port-forward db-replicas 5432  Reach a replica
  minijob port-forward db.1 5432         Reach one copy, whatever its health

Each new connection goes to a healthy copy, or to the primary of a database.
The port is open on 127.0.0.1, for all users of this machine, until Ctrl-C.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job, service (shop/api) or allocation (db.1)
    #[arg(value_name = "JOB[/SERVICE]", value_parser = parse_target)]
    target: String,
    /// Port under the service's name, after the local port if that differs
    #[arg(value_name = "[LOCAL:]PORT", value_parser = parse_ports)]
    ports: (u16, u16),
}

/// Also accepts a full service name, as `run` prints it.
fn parse_target(text: &str) -> Result<String, !> {
    Ok(match text.split('.').collect::<Vec<_>>()[..] {
        [job, namespace, "internal"] => format!("{namespace}/{job}"),
        [group, job, namespace, "internal"] => format!("{namespace}/{job}.{group}"),
        _ => text.to_owned(),
    })
}

/// Reads the service names `db-replicas` and `db-1`. Returns the target, and whether a replica is wanted.
fn split_selector(name: &str) -> Option<(String, bool)> {
    if let Some(service) = name.strip_suffix(REPLICAS_SUFFIX) {
        return Some((service.to_owned(), true));
    }

    let (service, slot) = name.rsplit_once('-')?;
    Some((format!("{service}.{}", slot.parse::<u32>().ok()?), false))
}

fn parse_ports(text: &str) -> Result<(u16, u16), &'static str> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    match (local.parse(), remote.parse()) {
        (Ok(local), Ok(remote @ 1..)) => Ok((local, remote)),
        _ => Err("write a port such as 5432, or a local port and a port such as 15432:5432"),
    }
}

/// Runs until it is interrupted, or until the token is no longer valid.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (local_port, port) = args.ports;
    with_servers(global, async |servers| {
        let (listener, address) = listen(local_port).await.map_err(|cause| {
            Error::refused(format!("cannot listen on local port {local_port}: {}", io_message(&cause)))
                .hint(format!("write `LOCAL:{port}` for another local port, or `0:{port}` for a free one"))
        })?;

        // A wrong name or port is reported now, and not as a reset connection in another program.
        let try_target = async |name: &str, to_replica| {
            let (TaskName { namespace, alloc, .. }, group) =
                target::find_group(&servers, global, name, None).await?;
            let forward = Some(v1::ForwardOptions { group, port: port.into(), to_replica });
            let start = v1::ExecStart { namespace, alloc, forward, ..v1::ExecStart::default() };
            connect(&servers, &start).await.map(|_| start)
        };
        let start = match (try_target(&args.target, false).await, split_selector(&args.target)) {
            (Err(error), Some((name, to_replica))) if error.kind == Kind::NotFound => {
                try_target(&name, to_replica).await?
            }
            (result, _) => result?,
        };

        let summary = format!("forwarding {address} to {}:{port}; press Ctrl-C to stop", args.target);
        Out::new(global).report(&serde_json::json!({"address": address}), &summary)?;

        let servers = servers.with_separate_connections().with_stall_tolerance();
        Err(serve(listener, &servers, &start, Stderr::new(global)).await.into())
    })
}

async fn listen(port: u16) -> std::io::Result<(TcpListener, SocketAddr)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    let address = listener.local_addr()?;
    Ok((listener, address))
}

async fn serve(listener: TcpListener, servers: &Servers, start: &v1::ExecStart, stderr: Stderr) -> Error {
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((socket, _)) => connections.push(forward(socket, servers, start)),
                Err(cause) if cause.kind() == std::io::ErrorKind::ConnectionAborted => {}
                Err(cause) => return local_error(cause),
            },
            Some(result) = connections.next() => match result {
                Ok(()) => {}
                Err(error) if error.kind.is_denial() => return error,
                Err(error) => stderr.notice(&format!("connection closed: {}", error.message)),
            },
        }
    }
}

async fn forward(mut socket: TcpStream, servers: &Servers, start: &v1::ExecStart) -> Result<(), Error> {
    // Until both directions have ended, a close is a reset, so that a truncated stream never looks complete.
    set_socket_linger(&socket, Some(Duration::ZERO)).ok();
    socket.set_nodelay(true).map_err(local_error)?;

    let (input, output) = connect(servers, start).await?;
    let (reader, writer) = socket.split();
    tokio::try_join!(to_service(reader, &input), to_client(output, writer))?;

    set_socket_linger(&socket, None).ok();
    Ok(())
}

/// Returns once the service has accepted the connection.
async fn connect(servers: &Servers, start: &v1::ExecStart) -> Result<(Input, Output), Error> {
    let (input, mut output) = stream::open(servers, start).await?;
    next(&mut output).await?;
    Ok((input, output))
}

async fn to_service(mut client: ReadHalf<'_>, input: &Input) -> Result<(), Error> {
    loop {
        let mut bytes = BytesMut::with_capacity(INPUT_CHUNK_BYTES);
        let is_last = client.read_buf(&mut bytes).await.map_err(local_error)? == 0;
        let kind = if is_last {
            exec_input::Kind::StdinEnd(v1::StdinEnd {})
        } else {
            exec_input::Kind::Stdin(bytes.freeze())
        };

        // If the stream has ended, its output says why.
        if input.send(message(kind)).await.is_err() || is_last {
            return Ok(());
        }
    }
}

async fn to_client(mut output: Output, mut client: WriteHalf<'_>) -> Result<(), Error> {
    loop {
        match next(&mut output).await? {
            // The client may have closed its socket already.
            Some(exec_output::Kind::Stdout(bytes)) if bytes.is_empty() => drop(client.shutdown().await),
            Some(exec_output::Kind::Stdout(bytes)) => client.write_all(&bytes).await.map_err(local_error)?,
            Some(exec_output::Kind::End(_)) => return Ok(()),
            _ => {}
        }
    }
}

fn local_error(cause: std::io::Error) -> Error {
    Error::refused(format!("the local connection failed: {}", io_message(&cause)))
}
