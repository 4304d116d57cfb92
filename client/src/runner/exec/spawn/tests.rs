//! Tests that run commands in the context of a child process, which stands in for a task.

use std::time::Duration;

use super::super::context::open_pidfd;
use super::*;

/// A stand-in task process. It is killed on drop.
struct Task(Child);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

impl Task {
    fn new() -> Self {
        let mut command = Command::new("sleep");
        command
            .arg("1000")
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("OF_TASK", "yes")
            .current_dir("/usr");
        Self(command.spawn().unwrap())
    }

    fn context(&self) -> ExecContext {
        // Give the child time to call `exec`.
        std::thread::sleep(Duration::from_millis(50));
        open_pidfd(self.0.id()).and_then(|pidfd| ExecContext::capture(self.0.id(), pidfd)).unwrap()
    }

    async fn run(&self, argv: &[&str], change: impl FnOnce(&mut CommandSpec)) -> Result<Running, SpawnError> {
        let argv = argv.iter().map(|arg| (*arg).to_owned()).collect();
        let mut spec = CommandSpec { argv, stdin: false, terminal: None };
        change(&mut spec);
        spawn(spec, self.context()).await
    }
}

async fn read_all(pipe: &Pipe) -> String {
    let (mut bytes, mut chunk) = (Vec::new(), [0u8; 1024]);
    loop {
        match pipe.read(&mut chunk).await.unwrap() {
            0 => return String::from_utf8(bytes).unwrap(),
            count => bytes.extend_from_slice(&chunk[..count]),
        }
    }
}

fn is_alive(pid: u32) -> bool {
    procfs::process::Process::new(pid as i32).is_ok_and(|process| process.is_alive())
}

async fn until_gone(pid: u32) {
    for _ in 0..500 {
        if !is_alive(pid) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("process {pid} is still running");
}

#[tokio::test]
async fn command_inherits_environment_and_directory_with_own_streams() {
    let task = Task::new();
    let script = "echo $OF_TASK $PWD; echo to stderr >&2; exit 7";
    let mut running = task.run(&["sh", "-c", script], |_| {}).await.unwrap();
    assert_eq!(read_all(&running.stdout).await, "yes /usr\n");
    assert_eq!(read_all(running.stderr.as_ref().unwrap()).await, "to stderr\n");
    assert_eq!((&mut running.exit).await.unwrap(), CommandExit::Code(7));
    running.release();
}

#[tokio::test]
async fn closing_stdin_sends_eof() {
    let task = Task::new();
    let mut running = task.run(&["cat"], |spec| spec.stdin = true).await.unwrap();
    running.stdin.as_ref().unwrap().write_all(b"as it was sent").await.unwrap();
    running.stdin = None;
    assert_eq!(read_all(&running.stdout).await, "as it was sent");
    assert_eq!((&mut running.exit).await.unwrap(), CommandExit::Code(0));
}

#[tokio::test]
async fn terminal_has_name_size_and_session() {
    let task = Task::new();
    let script = "tty; stty size; ps -o tty= -p $$";
    let mut running = task.run(&["sh", "-c", script], |spec| spec.terminal = Some((33, 77))).await.unwrap();
    let output = read_all(&running.stdout).await;
    assert!(
        output.starts_with("/dev/pts/") && output.contains("33 77") && output.contains("pts/"),
        "{output}"
    );
    assert_eq!((&mut running.exit).await.unwrap(), CommandExit::Code(0));
}

#[tokio::test]
async fn spawn_errors_use_shell_exit_codes() {
    let task = Task::new();
    let code = async |program: &str| task.run(&[program], |_| {}).await.map(drop).unwrap_err().code();
    assert_eq!(code("no-such-program-here").await, 127);
    assert_eq!(code("/etc/passwd").await, 126);
}

#[tokio::test]
async fn command_cannot_use_descriptors_of_agent() {
    let task = Task::new();
    let directory = std::fs::File::open("/bin").unwrap();
    let program = format!("/proc/self/fd/{}/true", std::os::fd::AsRawFd::as_raw_fd(&directory));
    assert_eq!(task.run(&[&program], |_| {}).await.map(drop).unwrap_err().code(), 127);
}

#[tokio::test]
async fn fatal_signal_is_reported() {
    let task = Task::new();
    let mut running = task.run(&["sh", "-c", "kill -9 $$"], |_| {}).await.unwrap();
    assert_eq!((&mut running.exit).await.unwrap(), CommandExit::Signal(9));
}

#[tokio::test]
async fn drop_sends_sighup() {
    let task = Task::new();
    let running = task.run(&["sleep", "1000"], |_| {}).await.unwrap();
    let pid = running.pid();
    assert!(is_alive(pid));
    drop(running);
    until_gone(pid).await;
}

#[tokio::test]
async fn command_ignoring_sighup_is_killed_with_its_session() {
    let task = Task::new();
    let script = "trap '' HUP; set -m; sleep 1000 & echo $!; wait";
    let running = task.run(&["bash", "-c", script], |_| {}).await.unwrap();
    let (pid, mut line) = (running.pid(), [0u8; 32]);
    let count = running.stdout.read(&mut line).await.unwrap();
    let job: u32 = std::str::from_utf8(&line[..count]).unwrap().trim().parse().unwrap();
    drop(running);
    assert!(is_alive(pid), "the command ignores SIGHUP");
    until_gone(pid).await;
    until_gone(job).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn command_gets_user_and_privileges_of_context_as_root() {
    assert!(nix::unistd::geteuid().is_root(), "this test needs root");
    let task = Task::new();
    let mut context = task.context();
    context.user = crate::drivers::UserIds { uid: 65534, gid: 65533, groups: vec![7] };
    (context.bounding, context.ambient, context.no_new_privileges) = (0x401, 0x400, true);
    context.nice = 19;
    let script = "id -u; id -G; nice; grep -E '^(CapEff|CapBnd|NoNewPrivs)' /proc/self/status";
    let spec =
        CommandSpec { argv: ["sh", "-c", script].map(String::from).into(), stdin: false, terminal: None };
    let running = spawn(spec, context).await.unwrap();
    let expected =
        "65534\n65533 7\n19\nCapEff:\t0000000000000400\nCapBnd:\t0000000000000401\nNoNewPrivs:\t1\n";
    assert_eq!(read_all(&running.stdout).await, expected);
}
