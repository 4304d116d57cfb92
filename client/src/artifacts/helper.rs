//! The process that downloads or installs one artifact with the rights of its task.
//!
//! Its standard input is the cache file. Its standard output is a socket, from which it reads one request and
//! to which it writes its progress and its result as lines of JSON. It exits when a write fails, so it does not
//! outlive the agent.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use proto::model::ArtifactFormat;
use rustix::process::{self, DumpableBehavior, Gid, Resource, Rlimit, Uid};
use rustix::thread::{self, CapabilitySet, CapabilitySets};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use super::download::Download;
use super::output::Output;
use super::{Failure, FailureKind, Installation, Limits, OnDrop, TaskNetwork, unpack};

/// The helper's `argv[0]`.
const NAME: &str = "minijob-artifact";
/// The variables that the helper inherits, in uppercase or lowercase.
const INHERITED: [&str; 5] = ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY", "SSL_CERT_FILE"];
const MEMORY_BYTES: u64 = 512 << 20;
const LINE_BYTES: u64 = 64 << 10;
/// Ends a helper that reports nothing, for example because its task has sent it SIGSTOP.
const SILENCE: Duration = Duration::from_secs(600);

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    /// The UID, the GID and the supplementary groups.
    user: Option<(u32, u32, Vec<u32>)>,
    sha256: String,
    limits: Limits,
    work: Work,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Work {
    Download {
        url: String,
        headers: Vec<(String, String)>,
        network: TaskNetwork,
    },
    /// `to` is relative to the working directory.
    Install {
        to: String,
        format: ArtifactFormat,
    },
}

#[derive(Serialize, Deserialize)]
enum Reply {
    /// The bytes that are written, and their expected total or 0.
    Progress(u64, u64),
    Done(Result<(), Failure>),
}

impl Request {
    pub(super) fn new(it: &Installation, work: Work) -> Self {
        let user = it.user.clone().map(|user| (user.uid, user.gid, user.groups));
        Self { user, sha256: it.artifact.sha256.clone(), limits: it.limits, work }
    }
}

/// Runs a helper in `dir`. Dropping the future kills it.
pub(super) async fn run(
    request: &Request,
    file: File,
    dir: &Path,
    progress: impl Fn(u64, u64),
) -> Result<(), Failure> {
    let (socket, theirs) = UnixStream::pair()?;
    let is_inherited = |name: &str| INHERITED.iter().any(|it| it.eq_ignore_ascii_case(name));
    // Unlike the binary's path, this link stays valid when an upgrade replaces the file.
    let child = Command::new("/proc/self/exe")
        .arg0(NAME)
        .env_clear()
        .envs(std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_inherited)))
        .current_dir(dir)
        .process_group(0)
        .stdin(file)
        .stdout(OwnedFd::from(theirs))
        .stderr(Stdio::null())
        .spawn();
    let mut child =
        Some(child.map_err(|error| FailureKind::Node.with(format!("cannot start {NAME}: {error}")))?);
    let _reaper = OnDrop(|| {
        let Some(mut child) = child.take() else { return };
        // This fails if the agent is process 1 and has reaped the child elsewhere.
        if matches!(child.try_wait(), Ok(None)) && child.kill().is_ok() {
            tokio::task::spawn_blocking(move || child.wait());
        }
    });
    socket.set_nonblocking(true)?;
    let mut socket = BufReader::new(tokio::net::UnixStream::from_std(socket)?);
    socket.write_all(&serde_json::to_vec(request).map_err(io::Error::other)?).await?;
    socket.shutdown().await?;
    loop {
        let mut line = Vec::new();
        let mut limited = (&mut socket).take(LINE_BYTES);
        // An incomplete line is reported below.
        tokio::time::timeout(SILENCE, limited.read_until(b'\n', &mut line)).await.ok();
        match serde_json::from_slice(&line) {
            Ok(Reply::Progress(done, total)) => progress(done, total),
            Ok(Reply::Done(result)) => return result,
            Err(_) => {
                let limit = proto::units::show_size(MEMORY_BYTES);
                let message = format!("{NAME} was stopped or killed, or needs more than {limit} of memory");
                return Err(FailureKind::Transient.with(message));
            }
        }
    }
}

/// Does the helper's work if this process was started as one. Call it first in `main`, before any thread exists.
#[must_use]
pub fn serve_if_requested() -> Option<ExitCode> {
    std::env::args_os().next().filter(|name| name == NAME)?;
    let served = io::stdout().as_fd().try_clone_to_owned().map(UnixStream::from).and_then(|socket| {
        let reply = |reply| (&socket).write_all(format!("{}\n", serde_json::to_string(&reply)?).as_bytes());
        reply(Reply::Done(serve(&socket, &|done, total| reply(Reply::Progress(done, total)))))
    });
    Some(if served.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn serve(socket: &UnixStream, progress: &dyn Fn(u64, u64) -> io::Result<()>) -> Result<(), Failure> {
    let request = serde_json::from_reader(io::BufReader::new(socket));
    let Request { user, sha256, limits, work } = request.map_err(io::Error::other)?;
    let file = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let confine = || {
        confine(user)
            .map_err(|error| FailureKind::Node.with(format!("cannot switch to the task's user: {error}")))
    };
    match work {
        Work::Download { url, headers, network } => {
            let ca = std::env::var_os("SSL_CERT_FILE").map(std::fs::read_to_string).transpose();
            let ca =
                ca.map_err(|error| FailureKind::Node.with(format!("cannot read SSL_CERT_FILE: {error}")))?;
            confine()?;
            let output = Output::new(limits.max_download, "max_download", progress);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let result =
                runtime.block_on(Download { url, headers, network, ca }.save(&file, &sha256, output));
            // A DNS lookup may still be running.
            runtime.shutdown_background();
            result
        }
        Work::Install { to, format } => {
            confine()?;
            unpack::verify(&file, &sha256)?;
            unpack::install(&file, format, Path::new("."), Path::new(&to), limits, progress)
        }
    }
}

/// Switches to the user, and drops all capabilities. The process has only one thread.
fn confine(user: Option<(u32, u32, Vec<u32>)>) -> io::Result<()> {
    // The agent's unit protects it from the OOM killer, and a child inherits that.
    std::fs::write("/proc/self/oom_score_adj", "1000").ok();
    if let Some((uid, gid, groups)) = user.filter(|_| process::geteuid().is_root()) {
        let (uid, gid) = (Uid::from_raw(uid), Gid::from_raw(gid));
        thread::set_thread_groups(&Vec::from_iter(groups.into_iter().map(Gid::from_raw)))?;
        thread::set_thread_res_gid(gid, gid, gid)?;
        thread::set_thread_res_uid(uid, uid, uid)?;
    }
    let none = CapabilitySet::empty();
    thread::set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })?;
    thread::set_no_new_privs(true)?;
    // The task has the same user, and must reach neither the headers nor the cache file.
    process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let bytes =
        Some(process::getrlimit(Resource::Data).maximum.map_or(MEMORY_BYTES, |it| it.min(MEMORY_BYTES)));
    Ok(process::setrlimit(Resource::Data, Rlimit { current: bytes, maximum: bytes })?)
}
