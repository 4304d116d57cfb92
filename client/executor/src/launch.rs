//! Connects to the executor of a data directory, or starts one.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use nix::unistd::{ForkResult, fork};
use proto::fs::write_atomic;
use rustix::fs::FlockOperation;

use crate::cgroup::{CgroupMode, Cgroups};
use crate::protocol::{
    Hello, Request, RequestBody, Response, ResponseBody, Shutdown, VERSION, Welcome, frame,
};
use crate::service::{Removal, Shared, bind, file_id, with_short_path};
use crate::{leftovers, process, reaper};

/// How long the agent waits for the executor that holds the lock to answer.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
pub struct Config {
    /// The agent's data directory, created if missing. Each directory has its own executor.
    pub data_dir: PathBuf,
    /// If set, the executor stops all tasks and exits this long after its last agent disconnects. Used by
    /// `minijob dev`.
    pub exit_with_agent: Option<Duration>,
    pub cgroups: CgroupMode,
    /// Paths that the reaper removes on exit, so that a killed `minijob dev` leaves no files behind.
    pub remove_on_exit: Vec<Removal>,
}

impl Config {
    /// Returns the default configuration, in which the executor outlives its agent.
    pub fn new(data_dir: impl Into<PathBuf>) -> Config {
        Config {
            data_dir: data_dir.into(),
            exit_with_agent: None,
            cgroups: CgroupMode::Auto,
            remove_on_exit: Vec::new(),
        }
    }
}

#[derive(Debug, Clone)]
pub struct Connector {
    pub socket: PathBuf,
    pub executor_pid: u32,
    pub reaper_pid: u32,
    /// The name that appears in the cgroups and marks of this executor's tasks.
    pub name: String,
    /// Whether the executor was already running.
    pub reused: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum EnsureError {
    /// The process already has several threads, so it cannot fork safely.
    #[error("the executor must be started before any other thread ({count} threads are running)")]
    Threads { count: usize },
    #[error("cannot {action} {}", path.display())]
    Directory { action: &'static str, path: PathBuf, source: io::Error },
    #[error("another executor holds {} and is not responding", lock.display())]
    Locked { lock: PathBuf },
    #[error("the executor failed to start: {message}")]
    NotReady { message: String },
    #[error("cannot fork")]
    Fork(#[source] io::Error),
}

/// Connects to the executor of `config.data_dir`, forking a new one if none responds. A second call finds the
/// same executor.
///
/// Call this before starting any thread or async runtime, because the executor is a fork of this process.
///
/// # Errors
/// Fails if the process has threads, the data directory is unusable, or no executor can be reached
/// or started. See [`EnsureError`].
pub fn ensure(config: &Config) -> Result<Connector, EnsureError> {
    let threads = Path::new("/proc/self/task");
    let count = fs::read_dir(threads).map_err(cannot("read", threads))?.count();
    if count != 1 {
        return Err(EnsureError::Threads { count });
    }
    let dir = config.data_dir.join("executor");
    fs::create_dir_all(&dir).map_err(cannot("create", &dir))?;
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o700))
        .map_err(cannot("set permissions on", &dir))?;
    // Use an absolute path, because the executor changes its working directory to `/`.
    let data_dir = fs::canonicalize(&config.data_dir).map_err(cannot("resolve", &config.data_dir))?;
    let (socket, dir) = (data_dir.join("executor.sock"), data_dir.join("executor"));
    let lock_path = data_dir.join(leftovers::LOCK_FILE);
    let image = process::binary_id();
    crate::cgroup::vacate_delegated(config.cgroups);
    let until = Instant::now() + READY_TIMEOUT;
    loop {
        if let Some(welcome) = handshake(&socket, false) {
            // Replace an idle executor that runs a different binary. Reuse a busy one, whatever its version.
            let replaced =
                welcome.attempts == 0 && welcome.binary_id != image && handshake(&socket, true).is_some();
            if !replaced {
                return Ok(connector(socket, &welcome, true));
            }
        }
        if let Some(lock) = try_lock(&lock_path)? {
            return launch(config, lock, socket, dir, image);
        }
        if Instant::now() > until {
            return Err(EnsureError::Locked { lock: lock_path });
        }
        // Another agent is starting an executor, the reaper is restarting one, or the old one is exiting.
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn cannot(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> EnsureError {
    move |source| EnsureError::Directory { action, path: path.to_owned(), source }
}

fn connector(socket: PathBuf, welcome: &Welcome, reused: bool) -> Connector {
    let Welcome { executor_pid, reaper_pid, name, .. } = welcome.clone();
    Connector { socket, executor_pid, reaper_pid, name, reused }
}

/// Asks an idle executor to exit now instead of after its idle timeout. Returns whether the executor agreed.
pub fn shut_down(connector: &Connector) -> bool {
    handshake(&connector.socket, true).is_some()
}

/// Performs the handshake on `socket` and, if `shutdown` is set, asks the executor to exit. Returns `None` on
/// any failure.
fn handshake(socket: &Path, shutdown: bool) -> Option<Welcome> {
    let mut stream = with_short_path(socket, |path| UnixStream::connect(path)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
    stream.set_write_timeout(Some(Duration::from_secs(2))).ok()?;
    let mut buffer = BytesMut::new();
    let hello = RequestBody::Hello(Hello { version: VERSION, watch: false });
    let ResponseBody::Welcome(welcome) = call(&mut stream, &mut buffer, hello)? else { return None };
    if !shutdown {
        return Some(welcome);
    }
    let response = call(&mut stream, &mut buffer, RequestBody::Shutdown(Shutdown {}))?;
    matches!(response, ResponseBody::Done(_)).then_some(welcome)
}

fn call(stream: &mut UnixStream, buffer: &mut BytesMut, body: RequestBody) -> Option<ResponseBody> {
    let mut out = Vec::new();
    frame::encode(&Request { seq: 1, body: Some(body) }, &mut out).ok()?;
    stream.write_all(&out).ok()?;
    let mut bytes = [0u8; 4096];
    loop {
        if let Some(response) = frame::decode::<Response>(buffer).ok()? {
            return response.body;
        }
        match stream.read(&mut bytes) {
            Ok(0) | Err(_) => return None,
            Ok(count) => buffer.extend_from_slice(&bytes[..count]),
        }
    }
}

fn try_lock(path: &Path) -> Result<Option<OwnedFd>, EnsureError> {
    let opened = File::options().create(true).truncate(false).write(true).mode(0o600).open(path);
    let file = opened.map_err(cannot("open", path))?;
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        // The lock is held until both the reaper and the executor have closed their copies of this
        // descriptor.
        Ok(()) => Ok(Some(file.into())),
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
        Err(errno) => Err(cannot("lock", path)(errno.into())),
    }
}

fn launch(
    config: &Config,
    lock: OwnedFd,
    socket: PathBuf,
    dir: PathBuf,
    binary_id: String,
) -> Result<Connector, EnsureError> {
    let name = load_or_create_name(&dir)?;
    let listener = bind(&socket).map_err(cannot("listen on", &socket))?;
    let (mut ready_reader, ready) = io::pipe().map_err(EnsureError::Fork)?;
    // SAFETY: `ensure` verified that this process has one thread, so the child inherits no held locks and may
    // run any code.
    match unsafe { fork() }.map_err(|errno| EnsureError::Fork(errno.into()))? {
        ForkResult::Child => {
            // Fork twice, so that the agent does not have to reap the reaper.
            //
            // SAFETY: A forked child has one thread.
            match unsafe { fork() } {
                Ok(ForkResult::Child) => {}
                Ok(ForkResult::Parent { .. }) => process::exit(0),
                Err(_) => process::exit(1),
            }
            drop(ready_reader);
            let ready = File::from(OwnedFd::from(ready));
            let shared = Shared {
                listener,
                lock,
                socket_id: file_id(&socket),
                socket,
                dir,
                name,
                exit_with_agent: config.exit_with_agent,
                remove_on_exit: config.remove_on_exit.clone(),
                cgroups: Cgroups::default(),
                inherited: process::inherited(),
                reaper_pid: 0,
                crashes: 0,
                binary_id,
                ready: Some(ready),
            };
            become_reaper(shared, config.cgroups)
        }
        ForkResult::Parent { child } => {
            drop((ready, listener, lock));
            let _ = nix::sys::wait::waitpid(child, None);
            let mut message = String::new();
            let _ = ready_reader.read_to_string(&mut message);
            match message.trim_end() {
                "ok" => handshake(&socket, false)
                    .map(|welcome| connector(socket, &welcome, false))
                    .ok_or_else(|| EnsureError::NotReady { message: "it is not responding".into() }),
                "" => Err(EnsureError::NotReady { message: "it exited without reporting an error".into() }),
                message => Err(EnsureError::NotReady { message: message.into() }),
            }
        }
    }
}

fn become_reaper(mut shared: Shared, cgroups: CgroupMode) -> ! {
    let keep_fds: Vec<_> =
        shared.ready.iter().map(AsFd::as_fd).chain([shared.lock.as_fd(), shared.listener.as_fd()]).collect();
    let setup = process::detach(&shared.dir.join("log")).and_then(|()| process::close_all_but(&keep_fds));
    if let Err(error) = setup {
        shared.report_ready(&Err(error.to_string()));
        process::exit(1)
    }
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
    process::raise_limits(&shared.inherited);
    shared.cgroups = Cgroups::detect(cgroups, &shared.name);
    if let Err(error) = shared.cgroups.enter() {
        process::log_line(&format!("cannot move the reaper out of the agent's cgroup: {error}"));
    }
    let cgroups = shared.cgroups.describe();
    process::log_line(&format!("reaper started for {}, cgroups: {cgroups}", shared.socket.display()));
    reaper::run(shared, Vec::new())
}

/// Returns the name of this directory's executors, creating it on first use.
///
/// The name keeps process marks and cgroups of different data directories apart. It is stored on disk so that
/// they can be found again after both reaper and executor have died. A copy of the directory gets a new name
/// and an empty journal, because its executor would otherwise kill the tasks of the original.
fn load_or_create_name(dir: &Path) -> Result<String, EnsureError> {
    let data_dir = dir.parent().unwrap_or(dir);
    let lock_path = data_dir.join(leftovers::LOCK_FILE);
    let lock = fs::metadata(&lock_path).map_err(cannot("read", &lock_path))?;
    // Device numbers are left out, because they can change at boot.
    let created = lock.created().ok().and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok());
    let origin = format!("{} {} {}", data_dir.display(), lock.ino(), created.unwrap_or_default().as_nanos());
    let read = |file: &str| match fs::read(dir.join(file)) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(source) => Err(cannot("read", &dir.join(file))(source)),
    };
    let name = read("name")?;
    if name.len() == 16 && name.bytes().all(|byte| byte.is_ascii_hexdigit()) && read("origin")? == origin {
        return Ok(name);
    }
    let name = format!("{}{:08x}", leftovers::owner_prefix(data_dir), proto::ids::random_u64() as u32);
    // `origin` comes last, so that a crash in between repeats all three steps.
    for (file, text) in [("journal", ""), ("name", &name), ("origin", &origin)] {
        let path = dir.join(file);
        write_atomic(&path, text.as_bytes(), 0o600).map_err(cannot("write", &path))?;
    }
    Ok(name)
}
