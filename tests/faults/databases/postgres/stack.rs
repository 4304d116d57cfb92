//! Three hosts with a server and Docker each, a fourth for clients, and MinIO in the admin namespace.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use faults::cluster::Cluster;
use faults::net::run;
use faults::services::jobs::Driver;
use faults::services::{Caller, POSTGRES_BIN};
use serde_json::Value;
use support::cluster::live;
use support::command::{CommandOutput, run_with_stdin};
use support::daemon::Daemon;
use support::paths::repository;
use support::wait::until;

use crate::databases::bucket;

pub const MEMBER_HOSTS: [usize; 3] = [0, 1, 2];
pub const PASSWORD: &str = "secrets: [{name: db-password, env: PGPASSWORD}]";
/// Covers an election, a rewind and the delays of the alerts on a busy machine.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);

/// The settings of the official image and of the recipes' Dockerfiles.
const IMAGE_SETTINGS: [&str; 3] = [
    "--change=USER postgres",
    "--change=ENV PATH=/usr/lib/postgresql/17/bin:/usr/bin",
    "--change=VOLUME /var/lib/postgresql/data",
];

pub struct Stack {
    recipe: &'static str,
    pub minio: Option<Daemon>,
    /// A shell on `n3` that has the database's password.
    pub client: Caller,
    pub cluster: Cluster,
}

impl Stack {
    /// Runs a recipe with writers.
    pub fn start(recipe: &'static str) -> Self {
        let stack = Self::prepare(recipe, &MEMBER_HOSTS);
        stack.ok(&format!("run {recipe}/db.yml"));
        stack.start_writers();
        stack
    }

    /// Follows the steps that `init` prints, except for the last one. Only `docker_hosts` can run the recipe.
    pub fn prepare(recipe: &'static str, docker_hosts: &[usize]) -> Self {
        let mut cluster = Cluster::for_names_with_servers(4, 3);
        cluster.start_docker(docker_hosts);
        cluster.bootstrap();

        let minio = Some(bucket::start(&cluster));
        let mut stack = Self { recipe, minio, client: cluster.caller(3), cluster };

        let steps = stack.init(recipe, docker_hosts);
        let generate =
            steps.lines().find(|line| line.contains("--generate")).expect("a step for the secrets");
        stack.ok(generate.trim().trim_start_matches("minijob "));
        for name in ["s3-key-id", "s3-key"] {
            assert_eq!(stack.set_secret(name, "minioadmin").code, 0);
        }

        let record = format!("{{ cat; echo; }} >>{}", stack.path("notifications").display());
        stack.cluster.run_ok(&["alert", "add", "command", "--", "/bin/sh", "-c", &record]);
        stack.cluster.deploy(&[stack.client.job("client", Driver::Process, PASSWORD)]);
        stack
    }

    /// Writes a recipe, sets its bucket and provides its image. Returns the output of `init`.
    pub fn init(&mut self, recipe: &'static str, docker_hosts: &[usize]) -> String {
        self.recipe = recipe;
        let output = self.ok(&format!("init {recipe}"));

        self.edit("pgbackrest.conf", "s3.example.com", &bucket::endpoint());
        docker_hosts.iter().for_each(|host| self.import_image(*host));
        output
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.net.dir().join(name)
    }

    pub fn docker(&self, host: usize, args: &[&str]) -> String {
        let socket = format!("--host=unix://{}", self.cluster.hosts[host].docker().socket().display());
        run(Command::new("docker").arg(socket).args(args), "")
    }

    fn import_image(&self, host: usize) {
        let archive = repository().join("target/peers/postgres-image.tar");
        assert!(archive.exists(), "the image is missing; run tests/faults/databases/postgres/build-image");

        let (archive, name) = (archive.display().to_string(), format!("localhost/{}:17", self.recipe));
        self.docker(host, &[&["import"], &IMAGE_SETTINGS[..], &[&archive, &name]].concat());
    }

    /// Replaces text in a file that `init` has written.
    pub fn edit(&self, file: &str, old: &str, new: &str) {
        let path = self.path(self.recipe).join(file);
        let text = fs::read_to_string(&path).expect("readable");
        assert!(text.contains(old), "{file} lacks `{old}`");
        fs::write(path, text.replace(old, new)).expect("writable");
    }

    pub fn minijob(&self, line: &str) -> CommandOutput {
        eprintln!("minijob {line}");
        let mut command = self.cluster.user().command(&Vec::from_iter(line.split(' ')));
        command.current_dir(self.cluster.net.dir()).output().expect("it runs").into()
    }

    pub fn set_secret(&self, name: &str, value: &str) -> CommandOutput {
        run_with_stdin(self.cluster.user().command(&["secret", "set", name]), value)
    }

    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        let output = self.minijob(line);
        assert_eq!(output.code, 0, "{line}:\n{}{}", output.stdout, output.stderr);
        output.stdout
    }

    #[track_caller]
    pub fn refused(&self, line: &str, reason: &str) {
        let CommandOutput { code, stdout, stderr } = self.minijob(line);
        assert!(code != 0 && stderr.contains(reason), "{line}: exit code {code}\n{stdout}{stderr}");
    }

    pub fn sql_on(&self, host: &str, query: &str) -> Result<String, String> {
        self.client.run(&format!("timeout 60 {POSTGRES_BIN}/psql -w -h {host} -U postgres -Atc \"{query}\""))
    }

    #[track_caller]
    pub fn sql(&self, query: &str) -> String {
        self.sql_on("db", query).expect(query)
    }

    pub fn allocs(&self, job: &str) -> Vec<Value> {
        let status = self.cluster.wait_job(job, "the status is available", |_| true);
        live(&status).filter(|alloc| alloc["lost"] == false).cloned().collect()
    }

    /// Waits for a member of `db` with this value in a field, and returns its name and its host.
    pub fn member(&self, field: &str, value: &str) -> (String, usize) {
        until(RECOVERY_TIMEOUT, &format!("a member has the {field} {value}"), || {
            let allocs = self.allocs("db");
            let alloc = allocs.iter().find(|alloc| alloc[field] == value).ok_or(format!("{allocs:?}"))?;
            let [name, node] = ["name", "node_name"].map(|key| alloc[key].as_str().expect("text"));
            Ok((name.to_owned(), node[1..].parse().expect("a host number")))
        })
    }

    pub fn primary_host(&self) -> usize {
        self.member("replication_role", "primary").1
    }

    /// Waits until both replicas confirm commits, and minijob shows all members as healthy.
    pub fn wait_until_replicated(&self) {
        until(RECOVERY_TIMEOUT, "the database has two replicas", || {
            std::thread::sleep(Duration::from_secs(1));
            let query = "select count(*) from pg_stat_replication
                         where sync_state = 'quorum' and reply_time > now() - interval '2 s'";
            let replicas = self.sql_on("db", &query.replace('\n', ""))?;

            let count = |job, field: &str, value: Value| {
                self.allocs(job).iter().filter(|alloc| alloc[field] == value).count()
            };
            let healthy = ["db", "db-etcd"].map(|job| count(job, "healthy", true.into()));
            let shown = count("db", "replication_role", "replica".into());
            if replicas == "2" && shown == 2 && healthy == [3, 3] {
                return Ok(());
            }
            Err(format!("{replicas} replicas, {shown} shown as such, {healthy:?} healthy"))
        });
    }

    /// Waits until the primary has archived all its WAL so far.
    pub fn wait_until_archived(&self) {
        self.sql("select pg_switch_wal()");
        until(RECOVERY_TIMEOUT, "the WAL is archived", || {
            let waiting =
                self.sql_on("db", "select name from pg_ls_archive_statusdir() where name like '%.ready'")?;
            if waiting.is_empty() { Ok(()) } else { Err(waiting) }
        });
    }

    fn messages(&self) -> Vec<Value> {
        let text = fs::read_to_string(self.path("notifications")).expect("the channel was tested");
        let messages: Vec<Value> = serde_json::Deserializer::from_str(&text).into_iter().flatten().collect();
        assert!(!messages.is_empty(), "the test notification is missing: {text}");
        messages
    }

    /// Returns whether the latest notification about `subject` has left its alert firing.
    pub fn is_notified_as_firing(&self, subject: &str) -> bool {
        let is_about_subject = |message: &&Value| {
            message["alerts"].as_array().into_iter().flatten().any(|alert| alert["subject"] == subject)
        };
        self.messages().iter().rfind(is_about_subject).is_some_and(|latest| latest["action"] != "resolved")
    }

    /// Returns each alert of each notification so far as JSON, except for tests and resolutions.
    pub fn notifications(&self) -> Vec<String> {
        let messages = self.messages();
        let problems = messages.iter().filter(|it| it["action"] != "test" && it["action"] != "resolved");
        problems.flat_map(|it| it["alerts"].as_array().expect("a list")).map(Value::to_string).collect()
    }

    pub fn wait_for_notification(&self, text: &str) {
        until(RECOVERY_TIMEOUT, &format!("a notification contains `{text}`"), || {
            let sent = self.notifications().join("\n");
            if sent.contains(text) { Ok(()) } else { Err(sent) }
        });
    }
}

impl Drop for Stack {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }

        for line in ["status", "status db", "events", "logs db --all --tail 2000", "logs db-etcd --tail 20"] {
            eprintln!("{}", self.minijob(line).stdout);
        }

        // Patroni does not log which program it is waiting for.
        std::process::Command::new("ps")
            .args(["-eo", "pid,ppid,stat,etime,time,wchan:20,args"])
            .status()
            .ok();
    }
}
