//! Relays one connection of `minijob port-forward`. It reaches what a task of the same job reaches by the service's name.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use client_core::names::LocalAlloc;
use client_core::names::access::{self, Connect, PortRef};
use network::proxy::listener::is_foreign;
use proto::catalog::Selector;
use proto::error::Error;
use proto::ids::AllocId;
use proto::wire::v1::{ExecInput, ExecStarted, ForwardPort, exec_end, exec_input, exec_output};
use rustix::net::sockopt::set_socket_linger;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tonic::Streaming;

use super::{EXEC_CHUNK_BYTES, OutputSender, aborted, not_started, send};
use crate::names::LocalAllocs;

/// While a service takes no data, the agent cannot notice that the caller has disconnected.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) async fn run(
    allocs: &LocalAllocs,
    id: AllocId,
    request: ForwardPort,
    down: &mut Streaming<ExecInput>,
    up: &OutputSender,
) -> Result<exec_end::Kind, exec_end::Kind> {
    let Some(description) = allocs.get(id) else {
        let reason = if allocs.is_enabled() {
            "the allocation is not running"
        } else {
            "its node has no service names"
        };
        return Err(not_started(0, Error::refused(format!("cannot connect to the service: {reason}"))));
    };
    let mut socket = connect(&description.alloc, id, request).await.map_err(|error| not_started(0, error))?;
    send(up, exec_output::Kind::Started(ExecStarted {})).await;

    // Until both directions have ended, a close is a reset, so that a truncated stream never looks complete.
    set_socket_linger(&socket, Some(Duration::ZERO)).ok();
    let follows_primary = !request.is_direct && description.alloc.role.is_some();
    tokio::select! {
        result = relay(&mut socket, down, up) => result.map_err(|error| aborted(&error.to_string()))?,
        () = allocs.demoted(id), if follows_primary => return Err(aborted("the copy is no longer the primary")),
    }

    set_socket_linger(&socket, None).ok();
    Ok(exec_end::Kind::Code(0))
}

async fn connect(
    alloc: &LocalAlloc,
    id: AllocId,
    ForwardPort { port, is_direct }: ForwardPort,
) -> Result<TcpStream, Error> {
    let selector = if is_direct { Selector::Slot(alloc.slot) } else { Selector::Group };
    let refused = |reason: &str| {
        Error::refused(format!("cannot connect to {}:{port}: {reason}", alloc.group.host_name(selector)))
    };

    let port = PortRef::Number(port.try_into().map_err(|_| refused("the port is out of range"))?);
    let request = Connect { caller: alloc.group.job.clone(), alloc: id, selector, accepts_slow: true, port };
    let addresses = access::admit(Some(alloc), &request).map_err(|refusal| refused(&refusal.to_string()))?;

    for address in addresses {
        if let Ok(socket) = network::tunnel::dial(address).await
            && !is_foreign(&socket, &alloc.cgroups_at(address.ip()))
        {
            return Ok(socket);
        }
    }
    Err(refused("the service does not listen on this port").hint("`minijob service list` shows its ports"))
}

async fn relay(socket: &mut TcpStream, down: &mut Streaming<ExecInput>, up: &OutputSender) -> io::Result<()> {
    let (reader, writer) = socket.split();
    tokio::try_join!(to_caller(reader, up), to_service(down, writer)).map(drop)
}

async fn to_caller(mut service: ReadHalf<'_>, up: &OutputSender) -> io::Result<()> {
    loop {
        let mut bytes = BytesMut::with_capacity(EXEC_CHUNK_BYTES);
        let count = service.read_buf(&mut bytes).await?;
        if !send(up, exec_output::Kind::Stdout(bytes.freeze())).await {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if count == 0 {
            return Ok(());
        }
    }
}

async fn to_service(down: &mut Streaming<ExecInput>, mut service: WriteHalf<'_>) -> io::Result<()> {
    while let Ok(Some(input)) = down.message().await {
        match input.kind {
            Some(exec_input::Kind::Stdin(bytes)) => {
                tokio::time::timeout(STALL_TIMEOUT, service.write_all(&bytes)).await??
            }
            Some(exec_input::Kind::StdinEnd(_)) => return service.shutdown().await,
            _ => {}
        }
    }
    Err(io::Error::other("the caller disconnected"))
}
