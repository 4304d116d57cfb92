//! Checks that each flag of each command is either known to have an effect or refused.

use std::collections::BTreeSet;

use clap::Arg;

use super::*;

/// The flags that have an effect, for each mode of each command. All others must be refused in that mode.
///
/// To add a flag, append it to the modes that honor it, and refuse it in the others with a rule in `flags.rs`.
/// To add a command, add a line. Words in capitals stand for the [`SETS`]. Every command honors `--color`.
/// `tests/cli/flags.rs` covers the modes that depend on the content of the files.
const HONORED: &str = "
dev                             | --json --data-dir --listen --ingress-http --names --docker-socket --log-level --file
dev f                           | --json --data-dir --listen --ingress-http --names --docker-socket --log-level FILES
run f                           | JOB FILES SUBMIT --prune --pull --take-over --build --docker-socket --replace
run f --wait                    | JOB FILES --timeout --check-version --message --exit-code --prune --pull --build --docker-socket --replace
run f --detach                  | JOB FILES --check-version --message --prune --pull --build --docker-socket --replace
run f --take-over               | JOB FORMATS --node --spread --traefik-routes --timeout --message --build --docker-socket --replace
run -- c                        | JOB COMMAND SUBMIT --node --generate --replace
run --generate -- c             | COMMAND --namespace --node
validate f                      | --json FILES --explain
convert f                       | --json FILES --check --alerts
convert f --alerts              | --json FORMATS --spread --stack --traefik-routes
plan f                          | JOB FILES --stale --exit-code --lose --lose-domain --pull --docker-socket --replace --prune --build
plan f --lose n                 | JOB FILES --stale --lose-domain
plan --lose n                   | READ --lose-domain --file
supervise f                     | SUPERVISE FORMATS --json --docker-socket --log-level
supervise f --raw               | SUPERVISE FORMATS --docker-socket --log-level
supervise -- c                  | SUPERVISE COMMAND --json --log-level --generate
supervise --generate -- c       | SUPERVISE COMMAND
init postgres                   | --json
init                            | --json --route
schema                          | --json
status                          | JOB --stale --failing
status j                        | JOB --stale --all
ui                              | CLUSTER --print
ui j                            | JOB --print
logs j                          | JOB --follow --tail --since --stderr --timestamps --all --run --until --grep --node
logs j --grep x                 | JOB --follow --tail --since --stderr --timestamps --all --run --until --ignore-case --node
exec j -- c                     | JOB --interactive --tty --user --new
exec j --new                    | JOB --interactive --tty --user --writable --entrypoint --node --yes
port-forward j 80               | JOB
signal j --signal HUP           | JOB
service list                    | JOB --stale
service set j                   | JOB --tag --meta
ingress status                  | JOB --stale
ingress enable n                | JOB --email --acme-directory --acme-ca-file --trusted-proxies --proxy-protocol --access-log --ui
ingress disable n               | JOB
ingress retry j                 | JOB
secret set s                    | JOB FOLLOW --from-file --no-rollback --generate
secret set s --generate         | JOB FOLLOW
registry login r --username=u   | JOB
registry logout r               | JOB
registry list                   | JOB --stale
secret import f                 | JOB FOLLOW
secret list                     | JOB --stale
secret history s                | JOB --stale
secret get s                    | JOB --stale --version
secret rm s                     | JOB
namespace rm n                  | CLUSTER --yes
stop j                          | JOB --purge --if-exists --wait
start j                         | JOB FOLLOW
restart j                       | JOB FOLLOW --at-once --pull
rebalance                       | JOB --dry-run --allow-downtime --detach
scale j 1                       | JOB
history j                       | JOB --stale
revert j                        | JOB FOLLOW
deployment list                 | JOB --stale
deployment status j             | JOB --stale
deployment promote j            | JOB FOLLOW
deployment pause j              | JOB
deployment resume j             | JOB FOLLOW
deployment fail j               | JOB
runs j                          | JOB --stale --limit
trigger j                       | JOB --wait --idempotency-key
export j                        | JOB --stale --version
events                          | JOB --stale --follow --severity --kind --since --limit
audit                           | READ --follow --actor --since --after --limit
why j                           | JOB --stale --at
top                             | JOB --since --until --node --once
uptime                          | JOB --stale
alert                           | READ
alert list                      | READ
alert history                   | READ
alert status                    | READ
alert export                    | READ
alert add telegram --token-file f | CLUSTER --chat --user --api-url --proxy --name
alert add email --smtp h:25 --from a@b.c --to a@b.c --user u --password-file f | CLUSTER --smtp-ca --tls --name
alert add webhook http://h      | CLUSTER --secret-file --name
alert add slack --url-file f    | CLUSTER --name
alert add alertmanager http://h | CLUSTER --name
alert add command -- c          | CLUSTER --name
alert apply f                   | CLUSTER --check
alert apply f --check           | --json
alert heartbeat http://h        | CLUSTER
alert remove c                  | CLUSTER
alert test c                    | CLUSTER
alert ack 1                     | CLUSTER
alert mute j                    | JOB
alert unmute j                  | JOB
alloc                           | JOB --stale
node                            | READ
node status                     | READ
node cordon n                   | CLUSTER
node uncordon n                 | CLUSTER
node drain n                    | CLUSTER --deadline --no-deadline --force --cancel --detach --message --maintenance-timeout --move-volumes
node drain n --move-volumes     | CLUSTER --deadline --no-deadline --message --maintenance-timeout --yes --detach
node drain n --cancel           | CLUSTER
node replace n m                | CLUSTER --yes
node purge n                    | CLUSTER
node stop-unknown n             | CLUSTER --job
join-token create               | CLUSTER --ttl --uses --node --quiet
join-token create --quiet       | CONNECTION --ttl --uses --node
join-token list                 | READ
join-token revoke i             | CLUSTER
volume list                     | JOB --stale
volume release j                | JOB
volume move j n                 | JOB --no-copy --yes --detach --timeout
volume export j                 | CONNECTION --namespace --stop
volume import j                 | JOB --replace
volume accept j                 | JOB --detach --timeout
volume restore j n              | JOB --from --allow-empty
volume restore j --from=f       | JOB --allow-empty --backup --yes --var --var-file --detach --timeout
volume restore j --finish       | JOB --allow-empty --detach --timeout
volume cancel j                 | JOB
volume rm v                     | CLUSTER --node --yes
operator settings               | READ
operator settings get s         | READ
operator settings set s=1       | CLUSTER
operator key f                  | --json
operator key rotate f           | --json
operator key retire f           | CLUSTER --force
operator key retire f --force   | --json
operator key status             | READ
operator raft remove s          | CLUSTER
operator raft recover           | --json --data-dir --config --yes
operator raft recover --data-dir d | --json --yes
operator reschedule resume      | CLUSTER
operator member list            | READ
operator member revoke m        | CLUSTER
operator member reinstate m     | CLUSTER
operator token rotate           | CLUSTER --out --key-file
operator token rotate --key-file f | --addr --context --json --out
operator snapshot save f        | READ --force
operator snapshot bucket u      | CLUSTER
operator snapshot bucket --off  | CLUSTER
operator snapshot inspect f     | --json
operator snapshot restore f     | CLUSTER --yes --force --key-file --discard-secrets
token create t --role viewer    | CLUSTER --scope --ttl
token list                      | READ
token revoke t                  | CLUSTER
token rotate t                  | CLUSTER --ttl --grace
login                           | --json --addr --name
whoami                          | READ
server                          | DAEMON --name --listen --raft-heartbeat --raft-election-timeout --join --bootstrap-expect --snapshots-to --snapshots-every --snapshots-keep --key-file --tls-cert --tls-key
server members                  | READ
agent                           | DAEMON REGISTRATOR --standalone --name --servers --token --token-file --join-token --join-token-file --network --http-addr --meta --failure-domain --capacity --reserve --volume --allow-path --allow-root --allow-user --default-user --drain-on-shutdown --max-download --watch-unit --names --names-port --ingress-http --ingress-https
agent --standalone              | DAEMON REGISTRATOR
registrator                     | --json --dry-run --config --consul
up                              | --json --dry-run --join --restart --ssh
up --ssh h                      | --json --dry-run --key-file --ingress --release --yes
up --ssh h --ingress            | --json --dry-run --key-file --email --release --yes
up --restart                    | --json
up --join h                     | --json --dry-run --key-file --join-token --advertise
down                            | --json --keep-tasks --purge --yes
doctor                          | CLUSTER --local
doctor --local                  | --json
context list                    | --json --context
context use c                   | --json
completion bash                 |
man                             | --dir
version                         | --json
";

const SETS: &[(&str, &str)] = &[
    ("CONNECTION", "--addr --context --token --ca-file"),
    ("CLUSTER", "CONNECTION --json"),
    ("READ", "CLUSTER --stale"),
    ("JOB", "CLUSTER --namespace"),
    ("FOLLOW", "--detach --timeout"),
    ("SUBMIT", "FOLLOW --wait --check-version --message"),
    (
        "FORMATS",
        "--var --var-file --format --file --env-file --profile --project-name --project-directory \
         --embed-files --traefik-consul",
    ),
    ("FILES", "FORMATS --namespace --node --spread --stack --traefik-routes"),
    (
        "COMMAND",
        "--name --batch --env --env-file --workdir --user --restart --restart-delay --stop-timeout --port --count",
    ),
    (
        "SUPERVISE",
        "--namespace --raw --data-dir --inherit-env --consul --advertise --alerts --alerts-timeout",
    ),
    ("DAEMON", "--json --data-dir --advertise --log-level --log-json --config --print-config"),
    ("REGISTRATOR", "--docker-socket --consul --register-containers"),
];

fn expand(words: &'static str) -> Vec<&'static str> {
    let expand_word = |word| SETS.iter().find(|set| set.0 == word).map_or(vec![word], |set| expand(set.1));
    words.split_whitespace().flat_map(expand_word).collect()
}

fn modes() -> impl Iterator<Item = (Vec<&'static str>, Vec<&'static str>)> {
    let rows = HONORED.lines().filter_map(|line| line.split_once('|'));
    rows.map(|(mode, honored)| (mode.split_whitespace().collect(), expand(honored)))
}

/// Returns the command tree, in which each flag accepts any value and no environment variable applies.
fn command_tree() -> clap::Command {
    fn relax(command: clap::Command) -> clap::Command {
        let relax_arg = |arg: Arg| match arg.get_action().takes_values() {
            true => arg.env(None).value_parser(clap::value_parser!(String)),
            false => arg.env(None),
        };
        command.mut_args(relax_arg).mut_subcommands(relax)
    }
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    relax(root)
}

/// Returns the command that a mode selects, and the number of words that name it.
fn selected<'c>(root: &'c clap::Command, mode: &[&str]) -> (&'c clap::Command, usize) {
    let inner = mode.first().and_then(|name| root.find_subcommand(name));
    inner.map_or((root, 0), |inner| {
        let (command, depth) = selected(inner, &mode[1..]);
        (command, depth + 1)
    })
}

fn is_accepted(root: &mut clap::Command, words: &[&str]) -> bool {
    let matches = root.try_get_matches_from_mut([&["minijob"], words].concat());
    matches.is_ok_and(|matches| Flags::new(root, &matches).check().is_ok())
}

#[test]
fn cli_definition_is_valid() {
    Cli::command().debug_assert();
}

#[test]
fn every_command_has_a_mode() {
    fn collect(command: &clap::Command, path: &[&str], missing: &mut BTreeSet<String>) {
        if !command.is_subcommand_required_set() {
            missing.insert(path.join(" "));
        }
        for inner in command.get_subcommands() {
            collect(inner, &[path, &[inner.get_name()]].concat(), missing);
        }
    }
    let (root, mut missing) = (command_tree(), BTreeSet::new());
    collect(&root, &[], &mut missing);
    for (mode, _) in modes() {
        missing.remove(&mode[..selected(&root, &mode).1].join(" "));
    }
    assert!(missing.is_empty(), "add a line to HONORED for {missing:?}");
}

#[test]
fn every_flag_is_honored_or_refused_in_every_mode() {
    let (mut root, mut problems) = (command_tree(), Vec::new());
    for (mode, honored) in modes() {
        let line = mode.join(" ");
        assert!(is_accepted(&mut root, &mode), "`{line}` is not a valid command");
        let (command, depth) = selected(&root, &mode);
        let visible = command.get_arguments().filter(|arg| !arg.is_hide_set());
        let flags: Vec<(String, bool)> = visible
            .filter_map(|arg| Some((format!("--{}", arg.get_long()?), arg.get_action().takes_values())))
            .filter(|(flag, _)| !["--help", "--color"].contains(&flag.as_str()))
            .collect();
        let unknown = honored.iter().filter(|name| flags.iter().all(|(flag, _)| flag != *name));
        problems.extend(unknown.map(|flag| format!("`{line}` has no flag {flag}")));
        for (flag, has_value) in flags.iter().filter(|(flag, _)| !mode.contains(&flag.as_str())) {
            let word = if *has_value { format!("{flag}=1") } else { flag.clone() };
            let words = [&mode[..depth], &[word.as_str()], &mode[depth..]].concat();
            match (is_accepted(&mut root, &words), honored.contains(&flag.as_str())) {
                (true, false) => problems.push(format!("`{line}` accepts {flag}: list it, or refuse it")),
                (false, true) => problems.push(format!("`{line}` refuses {flag}")),
                _ => {}
            }
        }
    }
    assert!(problems.is_empty(), "HONORED is out of date:\n{}", problems.join("\n"));
}

#[test]
fn global_flag_before_the_command_is_refused_too() {
    let argv = ["minijob", "--addr", "10.0.0.1", "down"].map(OsString::from);
    let error = parse_from(&argv).expect("it parses").flags.check().expect_err("`down` is local").message;
    assert!(error.contains("`--addr` has no effect, because this command does not contact"), "{error}");
}
