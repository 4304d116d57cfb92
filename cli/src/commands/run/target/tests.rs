use clap::{Args as _, FromArgMatches as _};
use proto::model::{Eligibility, Liveness, Resources};
use proto::view::NodeView;

use super::*;

const LAPTOP: fn(&NodeView) -> bool = |_| false;
const N1: fn(&NodeView) -> bool = |node| node.name == "n1";
const N2: fn(&NodeView) -> bool = |node| node.name == "n2";

/// A project directory with the file `certs/key`, and the job that was last submitted from it.
struct Project {
    dir: tempfile::TempDir,
    existing: Option<Existing>,
    is_local: bool,
}

impl Project {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("certs")).expect("writable");
        std::fs::write(dir.path().join("certs/key"), "k").expect("writable");
        Self { dir, existing: None, is_local: false }
    }

    /// Submits one service per entry to a cluster of two nodes. Returns the pins and notes, or the error.
    fn run(&mut self, is_this_host: fn(&NodeView) -> bool, flags: &str, services: &[&str]) -> String {
        let services = services.iter().enumerate().map(|(n, it)| format!("  s{n}: {{image: x, {it}}}\n"));
        let top = "volumes: {data: , nas: {x-minijob: {shared: true}}}\nnetworks: {edge: {external: true}}";
        let path = self.dir.path().join("compose.yml");
        let text = format!("name: shop\n{top}\nservices:\n{}", services.collect::<String>());
        std::fs::write(&path, text).expect("writable");
        let command = ReadOptions::augment_args(clap::Command::new("run").no_binary_name(true));
        let matches = command.try_get_matches_from(flags.split_whitespace()).expect("valid flags");
        let mut reading = ReadOptions::from_arg_matches(&matches).expect("valid flags");
        reading.compose.has_node = true;
        let paths = [path];
        let mut file = files::check(&paths, &reading, None).remove(0);
        mounts::record_in_origin(&mut file, &reading);
        let kept = self
            .existing
            .as_ref()
            .and_then(|it| mounts::reread_in_existing_form(&mut file, it, &reading, &paths));
        let reading = kept.unwrap_or(reading);
        let (nodes, existing, is_local) = (&["n1", "n2"].map(node), self.existing.as_ref(), self.is_local);
        if let Err(error) =
            place(&mut file, &Context { reading: &reading, nodes, existing, is_local, is_this_host })
        {
            return format!("refused: {}; {}", error.message, error.hint);
        }
        let job = file.result.expect("valid").remove(0);
        let pins: Vec<_> =
            job.groups.values().map(|it| it.placement.node.as_deref().unwrap_or("-")).collect();
        let notes: Vec<_> = file.notes.iter().map(|note| &*note.text).collect();
        let result = format!("{}: {}", pins.join(" "), notes.join("; "));
        let origin = job.origin.as_deref().cloned().unwrap_or_default();
        let running = job.groups.keys().cloned().collect();
        self.existing = Some(Existing { job, origin, bound_node: None, is_stopped: false, running });
        result
    }

    fn existing(&mut self) -> &mut Existing {
        self.existing.as_mut().expect("a submitted job")
    }
}

fn node(name: &str) -> NodeView {
    NodeView {
        id: proto::ids::NodeId(1),
        name: name.to_owned(),
        address: String::new(),
        liveness: Liveness::Up,
        eligibility: Eligibility::Eligible,
        version: String::new(),
        capacity: Resources::default(),
        used: Resources::default(),
        usage: None,
        allocs: 0,
        since: proto::time::Timestamp(0),
        attributes: ["driver.docker", "volume./srv", &format!("volume.{}", std::env::temp_dir().display())]
            .map(|key| (key.to_owned(), "1".to_owned()))
            .into(),
        failure_domain: None,
        drain: None,
        awaits_report: false,
    }
}

#[track_caller]
fn check(result: &str, pins: &str, text: &str) {
    assert!(result.starts_with(&format!("{pins}:")) && result.contains(text), "{result}");
}

const VOLUME: &str = "volumes: ['data:/v']";
const CERTS: &str = "volumes: ['./certs:/certs:ro']";

#[test]
fn new_job_is_pinned_only_if_it_needs_its_host() {
    let zone = "deploy: {placement: {constraints: [node.labels.zone == a]}}";
    let remote = "--node n1 --project-directory /srv/x";
    for (host, flags, services, pins, text) in [
        (N1, "", [VOLUME, ""], "n1 -", "the volume `shop_data` is on n1"),
        (N1, "", ["networks: [edge]", ""], "n1 -", "the network `edge` is on n1"),
        (N1, "", ["ports: ['10.0.0.1:80:80']", ""], "n1 -", "the address 10.0.0.1 is on n1"),
        (N1, "", ["ports: ['127.0.0.1:80:80', '0.0.0.0:81:81']", "volumes: ['nas:/a', /b]"], "- -", ""),
        (N1, "", [VOLUME, zone], "- -", "pass `--node NAME`"),
        (LAPTOP, "", [VOLUME, ""], "- -", "pass `--node NAME`"),
        (LAPTOP, "", [CERTS, ""], "- -", "instead of hiding it"),
        (LAPTOP, remote, [CERTS, ""], "n1 n1", "`./certs` is on n1"),
        (LAPTOP, remote, ["volumes: ['~/x:/x']", ""], "refused", "absolute path"),
        (N1, "", ["volumes: ['/opt/a:/a']", ""], "refused", "allow_paths: [/opt/a]"),
    ] {
        check(&Project::new().run(host, flags, &services), pins, text);
    }
}

#[test]
fn running_groups_keep_their_pins() {
    let mut project = Project::new();
    check(&project.run(N1, "", &[VOLUME]), "n1", "");
    check(&project.run(LAPTOP, "", &[VOLUME]), "n1", "");
    check(&project.run(N2, "", &[VOLUME, VOLUME]), "n1 n1", "");

    let mut project = Project::new();
    check(&project.run(LAPTOP, "", &[VOLUME]), "-", "");
    project.existing().bound_node = Some("n2".into());
    check(&project.run(N1, "", &[VOLUME, VOLUME]), "- n2", "");

    let mut project = Project::new();
    check(&project.run(N1, "--node n1", &[""]), "n1", "");
    check(&project.run(N1, "", &[""]), "n1", "`minijob stop shop`");
    check(&project.run(N1, "", &["", ""]), "n1 n1", "");
    project.existing().is_stopped = true;
    check(&project.run(N1, "", &[""]), "-", "");
}

#[test]
fn mounted_directory_becomes_a_copy_only_on_request() {
    let (mut project, file) = (Project::new(), "volumes: ['./certs/key:/key:ro']");
    check(&project.run(N1, "", &[CERTS]), "n1", "");
    check(&project.run(LAPTOP, "", &[CERTS]), "refused", "`--embed-files`");
    check(&project.run(LAPTOP, "--embed-files", &[CERTS]), "n1", "is copied");
    check(&project.run(N1, "", &[file]), "n1", "");
    check(&project.run(LAPTOP, "", &[file]), "n1", "is copied");
}

#[test]
fn unchanged_files_from_another_host_give_the_same_job() {
    use std::os::unix::fs::PermissionsExt as _;
    let services = ["volumes: ['./certs/key:/key']", "volumes: ['./conf:/conf:ro']"];
    let checkout = |mode, content: &str| {
        let project = Project::new();
        std::fs::create_dir(project.dir.path().join("conf")).expect("writable");
        let path = project.dir.path().join("conf/a");
        std::fs::write(&path, content).expect("writable");
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).expect("ours");
        project
    };
    for (first, second, content, is_same) in [
        (N1, LAPTOP, "a", true),
        (LAPTOP, N1, "a", true),
        (LAPTOP, LAPTOP, "a", true),
        (LAPTOP, LAPTOP, "b", false),
    ] {
        let mut original = checkout(0o644, "a");
        original.run(first, "", &services);
        original.existing().origin.mounts.as_mut().expect("recorded").host = "elsewhere".into();
        let groups = original.existing().job.groups.clone();
        let mut copy = Project { existing: original.existing.take(), ..checkout(0o666, content) };
        for _ in 0..2 {
            let result = copy.run(second, "", &services);
            assert!(!result.starts_with("refused"), "{result}");
            assert_eq!(copy.existing().job.groups == groups, is_same, "{result}");
        }
    }
}

#[test]
fn take_over_does_not_ask_for_allowed_paths() {
    for (path, is_missing) in [("/srv/a", false), ("/opt/a", true)] {
        let result =
            Project { is_local: true, ..Project::new() }.run(N1, "", &[&format!("volumes: ['{path}:/a']")]);
        assert_eq!(result.contains("allow_paths"), is_missing, "{result}");
    }
}

#[test]
fn services_of_other_profiles_are_kept_while_they_run() {
    let (mut project, services) = (Project::new(), ["", "profiles: [tools]"]);
    check(&project.run(N1, "--profile tools", &services), "- -", "");
    check(&project.run(N1, "", &services), "- -", "keep running unchanged: s1");
    project.existing().running.remove("s1");
    check(&project.run(N1, "", &services), "-", "");
}

#[test]
fn stack_is_neither_pinned_nor_copied_on_any_host() {
    for host in [LAPTOP, N1] {
        let services = ["volumes: ['data:/data'], networks: [edge]", "volumes: ['./certs:/certs:ro']"];
        let result = Project::new().run(host, "--stack shop", &services);
        assert!(result.starts_with("- -: ") && !result.contains("is copied"), "{result}");
    }
}
