//! Turns `-- COMMAND` into a job, for `run` and `supervise`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jobspec::{envfile, jobfile};
use proto::error::Error;
use proto::ids::JobKey;
use proto::model::{DEFAULT_NAMESPACE, Group, Job, JobType, Port, Restart, Service, Task};
use proto::names;
use proto::units::parse_duration;

use crate::config::parse_name;
use crate::files::ReadOptions;
use crate::global::Global;
use crate::output::shell_quote;

/// The file name used in diagnostics for the generated job file.
const SOURCE_NAME: &str = "<command line>";

// A command and the options for running it.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Options for -- COMMAND")]
// The parent command already has an argument group named `Args`.
#[group(skip)]
pub struct Args {
    /// Job name [default: the program's name]
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    pub name: Option<String>,
    /// Run as a batch job, which completes on exit code 0 [default: a service, which is always restarted]
    #[arg(long)]
    pub batch: bool,
    /// Set an environment variable (repeatable); takes precedence over --env-file
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_env_var)]
    pub env: Vec<(String, String)>,
    /// Working directory
    #[arg(long, value_name = "DIR")]
    pub workdir: Option<PathBuf>,
    /// User to run as
    #[arg(long, value_name = "USER")]
    pub user: Option<String>,
    /// Maximum restarts within 5m, or 24h for batch jobs: a number, -1 for unlimited, or `no` [default: 3]
    #[arg(long, value_name = "N", value_parser = parse_restarts, allow_hyphen_values = true)]
    pub restart: Option<Restarts>,
    /// Initial restart delay, which doubles up to 30s [default: 1s, or 5s for batch jobs]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub restart_delay: Option<Duration>,
    /// Time between the stop signal and SIGKILL [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub stop_timeout: Option<Duration>,
    /// Reserve a dynamic or fixed port, available as ${port.NAME} and MINIJOB_PORT_NAME (repeatable)
    #[arg(long, value_name = "NAME[=N]", value_parser = parse_port)]
    pub port: Vec<(String, Port)>,
    /// Number of allocations
    #[arg(long, value_name = "N")]
    pub count: Option<u32>,
    /// Program and arguments to run instead of job files
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// The maximum number of restarts. `None` means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restarts(pub Option<u32>);

impl Args {
    /// Builds the job for the command and validates it like a job file. Returns `None` if no command was
    /// given.
    ///
    /// `default_workdir` applies without `--workdir`, and `verb` is the subcommand to name in hints. A
    /// program with a `/` is resolved against the current directory. A bare name is left for the node to look
    /// up as the task's user, whose access may differ from this user's.
    ///
    /// # Errors
    /// `Kind::Invalid` if the job is invalid.
    pub fn job(
        &self,
        reading: &ReadOptions,
        global: &Global,
        default_workdir: Option<&Path>,
        verb: &str,
    ) -> Result<Option<Job>, Error> {
        let Some((program, args)) = self.command.split_first() else { return Ok(None) };

        let cwd = std::env::current_dir()
            .map_err(|cause| Error::invalid(format!("cannot determine the current directory: {cause}")))?;
        reject_quoted_command(program, args, &cwd, verb)?;
        let program = resolve_program(program, &cwd);
        let name = match &self.name {
            Some(name) => name.clone(),
            None => default_job_name(&program)?,
        };

        let task = self.task(&program, args, &reading.compose.env_file, &cwd, default_workdir)?;
        let kind = if self.batch { JobType::Batch } else { JobType::Service };
        let mut group = Group::new(kind, BTreeMap::from([(name.clone(), task)]));
        group.count = self.count.unwrap_or(1);
        group.keeps_count = self.count.is_none();
        group.ports = self.port.iter().cloned().collect();
        group.restart = self.restart_policy(group.restart);

        let namespace = global.namespace().unwrap_or(DEFAULT_NAMESPACE).to_owned();
        let key = JobKey { namespace, name: name.clone() };
        let job = Job::new(key, kind, BTreeMap::from([(name, group)]));
        validate(&job).map(Some)
    }

    /// Adds a service with the job's name to the result of [`Self::job`]. It has the first `--port`, if any.
    ///
    /// # Errors
    /// `Kind::Invalid` if the job becomes invalid.
    pub fn with_service(&self, mut job: Job) -> Result<Job, Error> {
        let port = self.port.first().map(|(name, _)| name.clone());
        for (name, group) in &mut job.groups {
            let checks = group.default_checks(port.as_deref());
            group.services.push(Service { port: port.clone(), checks, ..Service::new(name) });
        }
        validate(&job)
    }

    fn task(
        &self,
        program: &Path,
        args: &[String],
        env_files: &[PathBuf],
        cwd: &Path,
        default_workdir: Option<&Path>,
    ) -> Result<Task, Error> {
        let mut task = Task::new(path_to_string(program)?);
        task.args = args.iter().map(|arg| escape_shell_vars(arg)).collect();

        for file in env_files {
            let variables = read_env_file(file)?.into_iter();
            task.env.extend(variables.map(|(key, value)| (key, escape_shell_vars(&value))));
        }
        task.env.extend(self.env.iter().map(|(key, value)| (key.clone(), escape_shell_vars(value))));

        task.user.clone_from(&self.user);
        let workdir = self.workdir.as_ref().map(|dir| cwd.join(dir));
        let workdir = workdir.as_deref().or(default_workdir).map(path_to_string).transpose()?;
        task.workdir = workdir.map(|dir| escape_shell_vars(&dir));
        task.stop_timeout = self.stop_timeout.unwrap_or(task.stop_timeout);
        Ok(task)
    }

    fn restart_policy(&self, defaults: Restart) -> Restart {
        let delay = self.restart_delay.unwrap_or(defaults.delay);
        let attempts = self.restart.map_or(defaults.attempts, |restarts| restarts.0);
        Restart { attempts, delay, max_delay: defaults.max_delay.max(delay), ..defaults }
    }
}

/// Round-trips the job through the job file parser, so that commands are validated by the same rules as
/// files.
fn validate(job: &Job) -> Result<Job, Error> {
    let read = jobfile::parse(SOURCE_NAME, &jobfile::explain(job)).map_err(|diagnostics| {
        let details = diagnostics.0.iter().map(ToString::to_string).collect();
        Error::invalid("the command does not form a valid job").details(details)
    })?;

    let job = read.into_iter().next();
    job.ok_or_else(|| Error::internal("the generated job file contains no job"))
}

/// Rejects a whole command line passed as the program. Spaces are allowed in the name of an existing file.
fn reject_quoted_command(program: &str, args: &[String], cwd: &Path, verb: &str) -> Result<(), Error> {
    if !program.trim().contains(char::is_whitespace) || cwd.join(program).exists() {
        return Ok(());
    }

    let shown = shell_quote(&[program]);
    let error = Error::invalid(format!("{shown} contains spaces and is not a program"));
    let has_shell_syntax = program.contains(['|', '&', ';', '<', '>', '$', '\'', '"', '*', '`']);
    if has_shell_syntax && args.is_empty() {
        return Err(error.hint(format!("run it through a shell: `minijob {verb} -- sh -c {shown}`")));
    }

    let words: Vec<&str> = program.split_whitespace().chain(args.iter().map(String::as_str)).collect();
    let line = shell_quote(&words);
    Err(error.hint(format!("remove the quotes: `minijob {verb} -- {line}`")))
}

/// Makes a program path that contains `/` absolute and removes `.` components. Returns a bare name unchanged.
fn resolve_program(program: &str, cwd: &Path) -> PathBuf {
    if program.contains('/') { cwd.join(program).components().collect() } else { PathBuf::from(program) }
}

fn default_job_name(program: &Path) -> Result<String, Error> {
    let base = program.file_name().unwrap_or_default().to_string_lossy();
    let name = names::suggest_name(&base);
    if names::is_name(&name) {
        return Ok(name);
    }
    Err(Error::invalid(format!("cannot derive a job name from `{base}`")).hint("set one with --name"))
}

fn path_to_string(path: &Path) -> Result<String, Error> {
    let invalid = || Error::invalid(format!("{} is not UTF-8", path.display()));
    path.to_str().map(str::to_owned).ok_or_else(invalid)
}

fn read_env_file(file: &Path) -> Result<Vec<(String, String)>, Error> {
    let invalid = |cause: &dyn std::fmt::Display| {
        Error::invalid(format!("{}: {cause}", file.display())).hint("nothing was started")
    };
    let size = file.metadata().map_err(|cause| invalid(&cause))?.len();
    if size > envfile::MAX_BYTES as u64 {
        return Err(invalid(&format!("the file is larger than {} bytes", envfile::MAX_BYTES)));
    }

    let content = std::fs::read_to_string(file).map_err(|cause| invalid(&cause))?;
    envfile::parse(&content).map_err(|cause| invalid(&cause))
}

/// Escapes shell variables such as `${HOME}` so that minijob does not interpolate them. minijob's own
/// references, such as `${port.http}`, contain a dot and are kept.
fn escape_shell_vars(text: &str) -> String {
    let mut parts = text.split("${");
    let mut escaped = parts.next().unwrap_or_default().to_owned();
    for rest in parts {
        // A preceding `$` means that the reference is already escaped.
        let is_escaped = escaped.ends_with('$');
        escaped.push_str(if is_escaped || starts_with_reference(rest) { "${" } else { "$${" });
        escaped.push_str(rest);
    }
    escaped
}

/// Returns whether the text after a `${` has the form `family.member}`.
fn starts_with_reference(text: &str) -> bool {
    let Some((name, _)) = text.split_once('}') else { return false };
    let Some((family, member)) = name.split_once('.') else { return false };

    let is_word_char = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    let is_family = !family.is_empty() && family.chars().all(|c| c.is_ascii_lowercase());
    let is_member = !member.is_empty() && member.chars().all(is_word_char);
    is_family && is_member
}

fn parse_env_var(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected KEY=VALUE".to_owned()),
    }
}

fn parse_restarts(text: &str) -> Result<Restarts, String> {
    match text {
        "-1" => Ok(Restarts(None)),
        "no" => Ok(Restarts(Some(0))),
        number => {
            let invalid = |_| "expected a number of restarts, -1 for unlimited, or `no`".to_owned();
            number.parse().map(|number| Restarts(Some(number))).map_err(invalid)
        }
    }
}

fn parse_port(text: &str) -> Result<(String, Port), String> {
    let Some((name, number)) = text.split_once('=') else { return Ok((parse_name(text)?, Port::DYNAMIC)) };
    let name = parse_name(name)?;
    match number.parse() {
        Ok(0) | Err(_) => {
            Err(format!("`{number}` is not a valid port: use {name}=8080, or just {name} for a dynamic port"))
        }
        Ok(number) => Ok((name, Port::fixed(number))),
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    fn args(given: &[&str]) -> Result<(Args, ReadOptions), clap::Error> {
        let command = ReadOptions::augment_args(clap::Command::new("run").no_binary_name(true));
        let matches = Args::augment_args(command).try_get_matches_from(given)?;
        Ok((Args::from_arg_matches(&matches)?, ReadOptions::from_arg_matches(&matches)?))
    }

    fn job(given: &[&str]) -> Result<Job, Error> {
        let (args, reading) = args(given).expect("the arguments are valid");
        Ok(args.job(&reading, &Global::default(), None, "run")?.expect("a command is given"))
    }

    fn only(job: &Job) -> (&Group, &Task) {
        let group = job.groups.values().next().expect("a group");
        (group, group.tasks.values().next().expect("a task"))
    }

    #[test]
    fn a_command_becomes_a_job_named_after_its_program() {
        let job = job(&["--", "sh", "-c", "sleep 1"]).expect("a job");
        let (group, task) = only(&job);
        assert_eq!((job.key.name.as_str(), group.count), ("sh", 1));
        assert_eq!(task.command(), Some("sh"), "a bare name is resolved on the node");
        assert_eq!(task.args, ["-c", "sleep 1"]);
        assert_eq!(job.kind, JobType::Service);
    }

    #[test]
    fn program_path_is_made_absolute_and_need_not_exist() {
        let cwd = std::env::current_dir().expect("the current directory exists");
        let job = job(&["--", "./no/such/app"]).expect("a job");
        let (_, task) = only(&job);
        assert_eq!(task.command().map(Path::new), Some(&*cwd.join("no/such/app")));
    }

    #[test]
    fn a_batch_job_has_the_defaults_of_batch_jobs() {
        let usual = job(&["--batch", "--", "backup"]).expect("a job");
        assert_eq!((usual.kind, only(&usual).0.restart), (JobType::Batch, Restart::BATCH));
        let never = job(&["--batch", "--restart", "no", "--", "backup"]).expect("a job");
        assert_eq!(only(&never).0.restart, Restart { attempts: Some(0), ..Restart::BATCH });
    }

    #[test]
    fn flags_configure_the_job() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("env");
        std::fs::write(&file, "A=file\nB='from file'\n").expect("written");
        let file = file.to_string_lossy();
        let given = [
            "--name",
            "web",
            "--env-file",
            &file,
            "--env",
            "A=flag",
            "--workdir",
            "/srv",
            "--user",
            "www",
            "--restart",
            "-1",
            "--restart-delay",
            "45s",
            "--stop-timeout",
            "9s",
            "--port",
            "http=8080",
            "--port",
            "admin",
            "--count",
            "2",
            "--",
            "/bin/sh",
            "-c",
            "x ${port.http} ${HOME} $${y}",
        ];
        let job = job(&given).expect("a job");
        let (group, task) = only(&job);
        assert_eq!((job.key.name.as_str(), group.count), ("web", 2));
        assert_eq!((task.env["A"].as_str(), task.env["B"].as_str()), ("flag", "from file"));
        assert_eq!(task.workdir.as_deref(), Some("/srv"));
        assert_eq!(task.user.as_deref(), Some("www"));
        assert_eq!((group.restart.attempts, group.restart.delay), (None, Duration::from_secs(45)));
        assert_eq!(task.stop_timeout, Duration::from_secs(9));
        assert_eq!((group.ports["http"], group.ports["admin"]), (Port::fixed(8080), Port::DYNAMIC));
        assert_eq!(task.args[1], "x ${port.http} $${HOME} $${y}");
    }

    #[test]
    fn generated_job_file_round_trips() {
        let job = job(&["--env", "A=1", "--port", "http", "--restart", "no", "--", "sh", "-c", "x"])
            .expect("a job");
        let text = jobfile::brief(&job);
        let read = jobfile::parse("generated.yml", &text).expect("it is valid");
        assert_eq!(read, [job]);
        assert_eq!(jobfile::brief(&read[0]), text);
    }

    #[test]
    fn quoted_command_line_gets_a_corrected_hint() {
        let hint = |given: &[&str]| job(given).expect_err("no program").hint;
        assert_eq!(hint(&["--", "sleep 5"]), "remove the quotes: `minijob run -- sleep 5`");
        assert_eq!(hint(&["--", "/bin/sleep 5", "6"]), "remove the quotes: `minijob run -- /bin/sleep 5 6`");
        assert_eq!(hint(&["--", "date | wc"]), "run it through a shell: `minijob run -- sh -c 'date | wc'`");
        let error = job(&["--", "sleep 5"]).expect_err("no program");
        assert_eq!(error.message, "'sleep 5' contains spaces and is not a program");
    }

    #[test]
    fn invalid_flags_are_rejected() {
        let message = |given: &[&str]| job(given).expect_err("refused").message;
        assert_eq!(message(&["--", "/"]), "cannot derive a job name from ``");
        let error = job(&["--", "sh", "-c", "${port.nope}"]).expect_err("no such port");
        assert!(error.details[0].contains("${port.nope}"), "{error:?}");
        for invalid in
            [["--port", "A"], ["--port", "http=0"], ["--env", "x"], ["--restart", "x"], ["--name", "A_b"]]
        {
            assert!(args(&[invalid[0], invalid[1], "--", "sh"]).is_err(), "{invalid:?}");
        }
    }
}
