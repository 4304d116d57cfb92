use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use support::cluster::Cluster;
use support::disk::with_own_mounts;
use support::job;
use support::markers::Markers;
use support::wait::{DEFAULT_TIMEOUT, until};

/// Output is forwarded to journald and to a file in addition to the regular logs. Forwarding resumes after
/// the executor is killed.
#[test]
fn output_also_goes_to_the_journal_and_to_a_file() {
    with_own_mounts(|| {
        // Mount a private /run, so that the test can provide its own journal socket.
        let nothing = None::<&str>;
        mount(Some("run"), "/run", Some("tmpfs"), MsFlags::empty(), nothing).expect("mount a tmpfs on /run");
        std::fs::create_dir_all("/run/systemd/journal").expect("create the directory");
        let journal = UnixDatagram::bind("/run/systemd/journal/socket").expect("bind the journal socket");
        journal.set_read_timeout(Some(Duration::from_secs(20))).expect("set the read timeout");
        let entry = || {
            let mut bytes = [0; 4096];
            let length = journal.recv(&mut bytes).expect("receive a journal entry");
            String::from_utf8_lossy(&bytes[..length]).into_owned()
        };
        let expected = |priority: u8, text: &str| {
            format!("SYSLOG_IDENTIFIER=talk.0/talk\nPRIORITY={priority}\nMESSAGE={text}\n")
        };

        let cluster = Cluster::start_with_long_timeout(1);
        let notes = Markers::new(cluster.dir());
        let script = format!(
            "echo out; while ! test -e {0}1; do sleep 0.05; done; echo err >&2; while ! test -e {0}2; do sleep 0.05; done; echo later; exec sleep 100000",
            notes.path("go")
        );
        let extra = format!("logs: {{file: {}, to: journald}}", notes.path("talk.log"));
        cluster.submit(&job::with("talk", "service", 1, &script, &extra));
        assert_eq!(entry(), expected(6, "out"));
        notes.write("go1");
        assert_eq!(entry(), expected(3, "err"));
        cluster.kill_executor(0);
        notes.write("go2");
        assert_eq!(entry(), expected(6, "later"), "the new executor must continue forwarding");
        let file = || std::fs::read_to_string(notes.path("talk.log")).unwrap_or_default();
        until(DEFAULT_TIMEOUT, "the file contains all lines", || {
            if file() == "out\nerr\nlater\n" { Ok(()) } else { Err(file()) }
        });
        let kept = cluster.run(&["logs", "talk"]).stdout;
        assert!(kept.contains("out\n") && kept.contains("err\n") && kept.contains("later\n"), "{kept}");
        let status = cluster.status("talk").expect("job status");
        assert_eq!(status["allocs"][0]["tasks"][0]["attempt"], 1, "{status}");
    });
}
