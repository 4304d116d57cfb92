//! Refuses the flags that would have no effect in the selected command and mode.
//!
//! clap cannot express these rules: every command accepts the global flags, and it skips a `requires` whose
//! target conflicts with another argument. Environment variables are never refused, because a shell or a CI
//! job sets them once for all commands.

use std::collections::BTreeSet;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use proto::error::Error;

use Commands::{Except, Only};
use Mode::{Always, With, Without};

/// The command and the arguments on the command line.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// The names of the subcommands, such as `node drain`.
    command: String,
    /// The long names of the flags, such as `--json`, and the IDs of the positional arguments.
    given: BTreeSet<String>,
}

/// Commands, separated by commas. `node *` stands for `node` and its subcommands.
enum Commands {
    Only(&'static str),
    Except(&'static str),
}

/// A condition on the other arguments, which are separated by spaces.
enum Mode {
    Always,
    /// At least one of these arguments is given.
    With(&'static str),
    /// None of these arguments is given.
    Without(&'static str),
}

/// The commands, the mode, the flags that are refused there, and the rest of the sentence "`--flag` ...".
struct Rule(Commands, Mode, &'static str, &'static str);

const CONNECTION: &str = "--addr --context --token --ca-file";
const FILE_OPTIONS: &str = "--var --var-file --format --file --profile --project-name --project-directory \
                            --embed-files --spread --stack --traefik-routes --traefik-consul";
const IS_LOCAL: &str = "has no effect, because this command does not contact a cluster";
const NEEDS_FILES: &str = "applies only to files, but none is given";
const ONLY_PRINTS: &str = "has no effect with `--generate`, which only prints a job file";

#[rustfmt::skip]
const RULES: &[Rule] = &[
    Rule(Only("dev, validate, convert, schema, supervise, server, registrator, up, down, context use, completion, \
               init, man, version, operator key, operator key rotate, operator raft recover, operator snapshot inspect"),
        Always, CONNECTION, IS_LOCAL),
    Rule(Only("login"), Always, "--context --token --ca-file --namespace", "does not apply to `minijob login [TOKEN] [--name NAME]`"),
    Rule(Only("context list"), Always, "--addr --token --ca-file", IS_LOCAL),
    Rule(Only("doctor"), With("--local"), CONNECTION, IS_LOCAL),
    Rule(Only("alert apply"), With("--check"), CONNECTION, IS_LOCAL),
    Rule(Only("operator key retire"), With("--force"), CONNECTION, IS_LOCAL),
    Rule(Except("status, logs, why, events, audit, plan, history, export, runs, uptime, whoami, doctor, alloc *, node, \
                 node status, deployment list, deployment status, secret list, secret history, secret get, \
                 alert, alert list, alert history, alert status, alert export, join-token list, token list, \
                 service list, ingress status, registry list, volume list, server members, operator settings, operator settings get, operator key status, \
                 operator member list, operator snapshot save"),
        Always, "--stale", "applies only to commands that read from a cluster and change nothing"),
    Rule(Only("logs"), Always, "--stale", "has no effect, because only the leader can read logs"),
    Rule(Only("doctor"), Always, "--stale", "has no effect, because the checks need the current state"),
    Rule(Only("logs"), Without("--grep"), "--ignore-case", "requires `--grep`"),
    Rule(Only("why"), With("--at"), "--stale", "cannot be used with `--at`, because only the leader can read the history"),
    Rule(Only("init, schema, audit, whoami, node *, join-token *, token *, operator *, server *, agent, registrator, up, \
               down, doctor, context *, completion, man, version, volume rm, alert, alert list, alert history, \
               alert status, alert export, alert add *, alert apply, alert remove, alert test, alert ack, alert heartbeat"),
        Always, "--namespace", "has no effect, because this command is not limited to a namespace"),
    Rule(Only("namespace rm"), Always, "--namespace", "has no effect, because the argument names the namespace"),
    Rule(Only("ui"), Without("job"), "--namespace", "applies only to a job: `minijob ui JOB`"),
    Rule(Only("completion, man, volume export"), Always, "--json", "has no effect, because this command cannot print JSON"),
    Rule(Only("supervise"), With("--raw"), "--json", "cannot be used with `--raw`"),
    Rule(Only("join-token create"), With("--quiet"), "--json", "cannot be used with `--quiet`"),

    Rule(Only("run, supervise"), Without("command"),
        "--name --batch --env --workdir --user --restart --restart-delay --stop-timeout --port --count --generate",
        "applies only to `-- COMMAND`; set the value in the file instead"),
    Rule(Only("run, supervise"), With("command"), FILE_OPTIONS,
        "applies only to files, and cannot be used with `-- COMMAND`"),
    Rule(Only("run, supervise"), With("command"), "--pull --docker-socket",
        "applies only to containers, not to `-- COMMAND`"),
    Rule(Only("dev, plan"), Without("paths --file"), FILE_OPTIONS, NEEDS_FILES),
    Rule(Only("dev, plan"), Without("paths --file"), "--env-file --node --namespace --pull", NEEDS_FILES),
    Rule(Only("plan"), With("--lose --lose-domain"), "--pull --docker-socket",
        "has no effect on the simulated loss of a node"),
    Rule(Only("run"), With("--generate"), CONNECTION, ONLY_PRINTS),
    Rule(Only("run, supervise"), With("--generate"),
        "--json --detach --timeout --wait --exit-code --message --check-version --log-level", ONLY_PRINTS),
    Rule(Only("run"), Without("--wait"), "--exit-code", "requires `--wait`"),
    Rule(Only("supervise"), Always, "--node --spread", "has no effect, because all tasks run on this host"),
    Rule(Only("supervise"), Always, "--stack --traefik-routes", "needs a cluster; use `minijob dev` or `minijob run`"),
    Rule(Only("run"), With("--take-over"), "--stack",
        "cannot be used with `--take-over`; remove the running stack with `docker stack rm` first"),
    Rule(Only("convert"), With("--alerts"), "--node --namespace", "has no effect with `--alerts`"),
    Rule(Only("status"), Without("target"), "--all", "applies only to one job: `minijob status --all JOB`"),
    Rule(Only("up"), Without("--ssh"), "--ingress --email --release --yes", "requires `--ssh`"),
    Rule(Only("up"), Without("--ssh --join"), "--key-file", "requires `--join` or `--ssh`"),
    Rule(Only("up"), Without("--ingress"), "--email", "requires `--ingress`"),
    Rule(Only("volume restore"), Without("--from"), "--backup --yes --var --var-file", "requires `--from`"),
    Rule(Only("volume restore"), Without("--from --finish"), "--detach --timeout", "requires `--from` or `--finish`"),

    Rule(Only("operator token rotate"), With("--key-file"), "--token --ca-file", "cannot be used with `--key-file`"),
    Rule(Only("operator raft recover"), With("--data-dir"), "--config", "cannot be used with `--data-dir`"),
    Rule(Only("agent"), Always, "--addr --context --ca-file",
        "does not apply to an agent, which uses `--servers` and `--join-token`"),
    Rule(Only("agent"), With("--token"), "--token-file", "cannot be used with `--token`"),
    Rule(Only("agent"), With("--join-token"), "--join-token-file", "cannot be used with `--join-token`"),
    Rule(Only("agent"), With("--standalone"),
        "--name --servers --token --token-file --join-token --join-token-file --network --http-addr --meta \
         --failure-domain --capacity --reserve --volume --allow-path --allow-root --allow-user --default-user \
         --drain-on-shutdown --max-download --watch-unit --names --names-port --ingress-http --ingress-https",
        "has no effect with `--standalone`, which only registers containers"),
];

impl Flags {
    /// Collects the arguments of all levels of subcommands. `command` must be the one that produced `matches`.
    #[must_use]
    pub fn new(mut command: &Command, mut matches: &ArgMatches) -> Self {
        let (mut names, mut given) = (Vec::new(), BTreeSet::new());
        loop {
            for arg in command.get_arguments() {
                if matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine) {
                    given.insert(arg.get_long().map_or(arg.get_id().to_string(), |long| format!("--{long}")));
                }
            }
            let inner =
                matches.subcommand().and_then(|(name, it)| Some((command.find_subcommand(name)?, it)));
            let Some(inner) = inner else { return Self { command: names.join(" "), given } };
            (command, matches) = inner;
            names.push(command.get_name());
        }
    }

    /// Returns the first of these arguments, separated by spaces, that is on the command line.
    #[must_use]
    pub fn first_of<'n>(&self, names: &'n str) -> Option<&'n str> {
        names.split_whitespace().find(|name| self.given.contains(*name))
    }

    /// Checks that every flag has an effect.
    ///
    /// # Errors
    /// `Kind::Invalid` for the first flag that has none.
    pub fn check(&self) -> Result<(), Error> {
        RULES.iter().try_for_each(|Rule(commands, mode, flags, reason)| {
            let is_selected = match commands {
                Only(commands) => self.is_one_of(commands),
                Except(commands) => !self.is_one_of(commands),
            };
            let is_in_mode = match mode {
                Always => true,
                With(others) => self.first_of(others).is_some(),
                Without(others) => self.first_of(others).is_none(),
            };
            let Some(flag) = self.first_of(flags).filter(|_| is_selected && is_in_mode) else {
                return Ok(());
            };
            Err(Error::invalid(format!("`{flag}` {reason}")).hint(format!("remove {flag}")))
        })
    }

    fn is_one_of(&self, commands: &str) -> bool {
        commands.split(',').map(str::trim).any(|name| match name.strip_suffix('*') {
            Some(prefix) => format!("{} ", self.command).starts_with(prefix),
            None => self.command == name,
        })
    }
}
