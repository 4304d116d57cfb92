//! Converts between driver types and executor protocol messages.

use std::ffi::OsString;
use std::path::PathBuf;

use client_core::oom::AttemptKills;
use executor::protocol::{self, ExitKind};

use super::{Bind, ExitCause, Exited, Isolation, Limits, Program, Refused, StartFailure, StartSpec};

/// Converts a spec to the executor's start request.
///
/// # Errors
/// If a path is not UTF-8 or the spec describes a container.
pub(super) fn to_start_request(spec: StartSpec) -> Result<protocol::Start, StartFailure> {
    let text = |step: &str, path: PathBuf| {
        let not_text =
            |path: OsString| StartFailure::of_node(step, format!("{} is not UTF-8", path.display()));
        path.into_os_string().into_string().map_err(not_text)
    };
    let bind = |bind: Bind| {
        let (source, target) = (text("mount", bind.source)?, text("mount", bind.target)?);
        Ok(protocol::Bind { source, target, read_only: bind.read_only })
    };
    let binds = spec.binds.into_iter().map(bind).collect::<Result<_, _>>()?;
    let folders = spec.dirs.into_iter().map(|path| text("mount", path)).collect::<Result<_, _>>()?;
    let logs_file = spec.log_sinks.file.map(|path| text("logs.file", path)).transpose()?;
    let also = protocol::ExtraOutput {
        file: logs_file.unwrap_or_default(),
        journal: spec.log_sinks.journal.unwrap_or_default(),
    };
    let Program::Command(command) = spec.program else {
        return Err(StartFailure::of_node("container", "this agent does not support containers"));
    };
    Ok(protocol::Start {
        extra_output: (also != protocol::ExtraOutput::default()).then_some(also),
        id: spec.id,
        command,
        args: spec.args,
        env: spec.env.into_iter().map(|(name, value)| protocol::Variable { name, value }).collect(),
        workdir: spec.workdir.map(|path| text("workdir", path)).transpose()?.unwrap_or_default(),
        user: spec.user.map(|user| protocol::User { uid: user.uid, gid: user.gid, groups: user.groups }),
        log_dir: text("logs", spec.log_dir)?,
        log_files: spec.logs.files,
        log_file_bytes: spec.logs.file_bytes,
        stop_signal: spec.stop_signal,
        stop_timeout_ms: spec.stop_timeout.as_millis() as u64,
        deadline_boot_ms: spec.deadline_boot_ms.unwrap_or(0),
        fence_grace_ms: spec.fence_grace.as_millis() as u64,
        isolation: to_protocol_isolation(spec.limits, spec.cpu_millis, spec.isolation, binds, folders),
        external: None,
        secrets_file: spec.secrets_file.map(|path| text("secrets", path)).transpose()?,
    })
}

fn to_protocol_isolation(
    limits: Limits,
    reserved_cpu_millis: u64,
    isolation: Isolation,
    binds: Vec<protocol::Bind>,
    task_dirs: Vec<String>,
) -> protocol::Isolation {
    protocol::Isolation {
        memory_bytes: limits.memory_bytes,
        cpu_millis: limits.cpu_millis,
        cpu_shares: Some(proto::model::cpu_shares(reserved_cpu_millis)),
        pids: limits.pids,
        rlimits: isolation.rlimits,
        nice: isolation.nice.map(i32::from),
        oom_score_adj: isolation.oom_score_adj.map(i32::from),
        capabilities: isolation.capabilities,
        new_privileges: isolation.new_privileges,
        pid: isolation.isolate.pid,
        ipc: isolation.isolate.ipc,
        mount: isolation.isolate.mount,
        network: isolation.isolate.network,
        binds,
        task_dirs,
        hidden: isolation.hidden.iter().map(|dir| dir.display().to_string()).collect(),
        masked: isolation.masked.iter().map(|path| path.display().to_string()).collect(),
        deny_unix_sockets: isolation.deny_unix_sockets,
    }
}

pub(crate) const fn to_attempt_kills(kills: protocol::OomKills) -> AttemptKills {
    AttemptKills { count: kills.count, node_exhausted: kills.node_exhausted }
}

impl From<protocol::Refused> for Refused {
    fn from(rejected: protocol::Refused) -> Refused {
        Refused { kind: rejected.kind(), message: rejected.message }
    }
}

impl From<protocol::Exited> for Exited {
    fn from(ended: protocol::Exited) -> Exited {
        let cause = match ExitKind::try_from(ended.cause) {
            Ok(ExitKind::Exit) => ExitCause::Exit(ended.code),
            Ok(ExitKind::Signal) => ExitCause::Signal(ended.code),
            Ok(ExitKind::Oom) => ExitCause::Oom,
            Ok(ExitKind::Killed) => ExitCause::Killed,
            Ok(ExitKind::Lease) => ExitCause::Lease,
            // Treat an unknown cause from a newer executor as lost.
            Ok(ExitKind::Lost) | Err(_) => ExitCause::Lost,
        };
        Exited {
            id: ended.id,
            cause,
            stop_requested: ended.stopped,
            at_ms: ended.at_wall_ms,
            ran_ms: ended.ran_ms,
            tail: ended.tail,
            dropped_bytes: ended.dropped_bytes,
            oom_kills: ended.oom_kills,
        }
    }
}
