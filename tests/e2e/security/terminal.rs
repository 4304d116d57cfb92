//! Text from a job or a task cannot control the terminal.

use support::cluster::Cluster;
use support::job;

/// Conceals text, sets the clipboard, starts a DCS, clears the screen with a C1 code, and reverses text.
const HOSTILE: &str = "\u{1b}[8m\u{1b}]52;c;eA==\u{7}\u{1b}Pq\u{9b}2J\r\u{8}\u{202e}canary";

#[test]
fn only_logs_and_exec_print_the_control_characters_of_a_job() {
    let cluster = Cluster::start(1);
    let quoted: String = HOSTILE.chars().map(|char| format!("\\u{:04x}", u32::from(char))).collect();
    let crash = job::batch("crash", "printenv TEXT; exit 1") + &format!("env: {{TEXT: \"{quoted}\"}}\n");
    let missing = format!(
        "name: missing\ntype: batch\ncommand: \"/bin/\\u202ecanary\"\nargs: [\"{quoted}\"]\n\
         restart: {{attempts: 0}}\nreschedule: {{attempts: 0}}\n"
    );
    let file = |name: &str, text: &str| {
        let path = cluster.dir().join(name);
        std::fs::write(&path, text).expect("write the job file");
        path.display().to_string()
    };
    let jobs = file("jobs.yml", &format!("{crash}---\n{missing}"));
    let changed = file("changed.yml", &crash.replace("{TEXT:", "{OTHER:"));
    let invalid = file("invalid.yml", &format!("name: a\n\"{quoted}\": 1\ncount: \u{202e}canary\n"));
    let showing_the_text: &[&[&str]] = &[
        &["run", &jobs, "--message", HOSTILE],
        &["plan", &changed],
        &["validate", "--explain", &jobs],
        &["validate", &invalid],
        &["status"],
        &["status", "crash"],
        &["status", "crash.0"],
        &["status", HOSTILE],
        &["why", "missing"],
        &["history", "crash"],
        &["export", "missing"],
        &["events"],
    ];
    let others: &[&[&str]] =
        &[&["alloc"], &["alert", "list"], &["deployment", "list"], &["uptime", "crash"], &["audit"]];
    for args in showing_the_text.iter().chain(others) {
        let mut all = String::new();
        for flag in ["--color=always", "--color=never", "--json"] {
            let output = cluster.run(&[&[flag], *args].concat());
            let mut text = output.stdout + &output.stderr;
            for own in ["0", "1", "2", "31", "32", "33", "39", "38;5;1", "38;5;2", "38;5;3"] {
                if flag == "--color=always" {
                    text = text.replace(&format!("\u{1b}[{own}m"), "");
                }
            }
            let is_unsafe = |char: char| (char.is_control() && char != '\n') || char == '\u{202e}';
            assert!(!text.contains(is_unsafe), "{flag} {args:?}: {text:?}");
            all += &text;
        }
        assert!(all.contains("canary") || others.contains(args), "{args:?}: {all}");
    }
    assert!(!cluster.logs().contains(['\u{7}', '\u{9b}', '\u{202e}']), "{:?}", cluster.logs());
    assert!(cluster.run(&["logs", "crash"]).stdout.contains(HOSTILE));
    let again = cluster.submit_with(&cluster.run(&["export", "missing"]).stdout, &["--detach"]);
    assert_eq!(
        cluster.status("missing").expect("a status")["version"],
        1,
        "export alters nothing: {again:?}"
    );
}
