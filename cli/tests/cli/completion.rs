//! Shell completion.

use std::path::Path;
use std::process::Command;

use proto::view::Health;

use crate::sandbox::Sandbox;
use crate::server::{Script, Server, TOKEN};
use crate::views::summary;

/// Returns the completions that bash offers for `typed` after `words`.
fn completions(words: &str, typed: &str) -> String {
    let sandbox = Sandbox::new();
    let script = sandbox.run(&["completion", "bash"]);
    assert_eq!(script.code, Some(0), "{script:?}");
    sandbox.file("completion.bash", &script.stdout);
    let last = words.split(' ').count();
    let bash_script = format!(
        ". ./completion.bash; COMP_WORDS=({words} '{typed}'); COMP_CWORD={last}; \
         _clap_complete_minijob minijob '{typed}'; echo ${{COMPREPLY[@]}}"
    );
    let program = Path::new(env!("CARGO_BIN_EXE_minijob")).parent().expect("a parent directory");
    let mut bash = Command::new("bash");
    bash.args(["-c", &bash_script]).current_dir(sandbox.home()).env_clear();
    bash.env("HOME", sandbox.home()).env("MINIJOB_TOKEN", TOKEN);
    bash.env("PATH", format!("{}:/usr/bin:/bin", program.display()));
    let output = bash.output().expect("bash is installed");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[test]
fn bash_completes_commands_and_job_names() {
    assert_eq!(completions("minijob", "val"), "validate");
    let jobs = vec![summary("web", Health::Healthy), summary("db", Health::Failing)];
    let server = Server::start(Script { jobs, ..Script::default() });
    assert_eq!(completions(&format!("minijob --addr {} stop", server.url()), "w"), "web");
    assert_eq!(
        completions("minijob --addr http://127.0.0.1:1 stop", "w"),
        "",
        "an unreachable server yields no completions"
    );
}
