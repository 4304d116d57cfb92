//! Proptest strategies for random jobs that a job file can express.

mod docker;
mod runs;
mod services;
mod templates;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::collection::{btree_map, btree_set, vec};
use proptest::prelude::*;
use proptest::{option, sample};
use proto::ids::JobKey;
use proto::model::{
    Access, Affinity, AlertKind, Auth, Backoff, CAPABILITIES, Condition, Confinement, Container, Dependency,
    ForwardAuth, Group, Healthcheck, Interval, Isolate, Job, JobAlerts, JobType, Lifecycle, Limits,
    LogPolicy, Logging, Mount, Network, NodeEnvFile, OnExhausted, OnLoss, Placement, Port, Program, Protocol,
    Pull, RLIMITS, RedirectRule, Reschedule, Resources, Restart, RestartOn, Rlimit, Route, RouteTls, Spread,
    Task, TaskFile, Volume, VolumeSource,
};
use templates::templates;

use crate::validate::rules::{
    MAX_ATTEMPTS, MAX_PIDS, MAX_RLIMIT, MIN_LOG_FILE_BYTES, MIN_MEMORY_LIMIT, MIN_RESTART_INTERVAL,
    SIGNAL_MAX, is_reserved_env, overlap,
};

/// Strings that YAML parsers tend to read as another type or as syntax.
const HOSTILE: [&str; 34] = [
    "", " ", "~", "null", "Null", "true", "yes", "no", "0x1", "1e3", "1.10", "-1", "0o7", ".inf", ".nan",
    "a: b", "a #b", "#", "- a", "-", "? a", "*a", "&a", "!a", "{}", "[]", "%a", "@a", "`", "|", ">", "'",
    "\"", "---",
];

/// Any string without NUL or `$`, including Unicode, control characters, YAML syntax and multiple lines.
pub(crate) fn text() -> impl Strategy<Value = String> {
    let clean = |text: String| text.replace(['\0', '$'], "x");
    prop_oneof![
        sample::select(&HOSTILE[..]).prop_map(str::to_owned),
        "[a-z/ :#,.-]{0,20}",
        ".{0,20}",
        any::<String>(),
        "[ab \n\t\r:#-]{0,30}",
        "(\\PC{0,10}\n){0,4}",
        "[a-z ]{2000,3000}",
        "[\u{7f}-\u{a0}\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}a ]{0,8}",
    ]
    .prop_map(clean)
}

fn name() -> impl Strategy<Value = String> {
    prop_oneof!["[a-z0-9]([a-z0-9-]{0,10}[a-z0-9])?", "(no|on|y|null|true|1|0x1|1e3)"]
}

fn key() -> impl Strategy<Value = String> {
    "[A-Za-z_][A-Za-z0-9_.-]{0,20}".prop_filter("reserved by minijob", |name| !is_reserved_env(name))
}

fn millis(min: u64, max: u64) -> impl Strategy<Value = Duration> {
    (min..=max).prop_map(Duration::from_millis)
}

fn backoff() -> impl Strategy<Value = Backoff> {
    prop_oneof![Just(Backoff::Constant), Just(Backoff::Exponential)]
}

fn attempts() -> impl Strategy<Value = Option<u32>> {
    option::of(0..=MAX_ATTEMPTS as u32)
}

fn restart() -> impl Strategy<Value = Restart> {
    let interval = prop_oneof![
        millis(MIN_RESTART_INTERVAL.as_millis() as u64, 1 << 30).prop_map(Interval::Window),
        Just(Interval::Forever)
    ];
    let on_exhausted = prop_oneof![Just(OnExhausted::Move), Just(OnExhausted::Stay), Just(OnExhausted::Fail)];
    let delays = (millis(100, 1 << 25), millis(0, 1 << 25));
    let on = prop_oneof![Just(RestartOn::Any), Just(RestartOn::Failure), Just(RestartOn::Never)];
    (attempts(), interval, delays, backoff(), 0u8..=100, on_exhausted, on)
        .prop_map(|(attempts, interval, (delay, more), backoff, jitter_percent, on_exhausted, on)| Restart {
            attempts: if on == RestartOn::Never { Some(0) } else { attempts },
            interval,
            delay,
            backoff,
            max_delay: delay + more,
            jitter_percent,
            on_exhausted,
            on,
        })
        .prop_filter("`stay` needs a finite interval", |restart| {
            restart.attempts.is_none()
                || restart.interval != Interval::Forever
                || restart.on_exhausted != OnExhausted::Stay
        })
}

fn reschedule() -> impl Strategy<Value = Reschedule> {
    (attempts(), millis(100, 1 << 25), millis(0, 1 << 25), backoff()).prop_map(
        |(attempts, delay, more, backoff)| Reschedule { attempts, delay, backoff, max_delay: delay + more },
    )
}

/// A program with its arguments, user and working directory.
fn program() -> impl Strategy<Value = (Program, Vec<String>, Option<String>, Option<String>)> {
    let path = || text().prop_map(|text| format!("/{}", text.replace(char::is_whitespace, "_")));
    let command = prop_oneof![name(), path()].prop_map(Program::Command);
    let program = prop_oneof![3 => command, 1 => container().prop_map(|it| Program::Container(Box::new(it)))];
    (program, vec(text(), 0..6), option::of("[a-z0-9_-]{1,20}(:[a-z0-9]{1,5})?"), option::of(path()))
}

fn healthcheck() -> BoxedStrategy<Healthcheck> {
    let shell = text().prop_map(|line| vec!["CMD-SHELL".to_owned(), line]);
    let command = vec(text(), 1..4).prop_map(|words| [vec!["CMD".to_owned()], words].concat());
    let test = prop_oneof![shell, command, Just(vec!["NONE".to_owned()]), Just(Vec::new())];
    let time = || option::of(millis(1, 1 << 30));
    (test, time(), time(), time(), option::of(1u32..100))
        .prop_map(|(test, interval, timeout, start_period, retries)| Healthcheck {
            test,
            interval,
            timeout,
            start_period,
            start_interval: timeout,
            retries,
        })
        .boxed()
}

/// Valid sample values of the list and string settings of a container.
const LISTS: [(&str, &str); 13] = [
    ("aliases", "my_db.local"),
    ("extra_hosts", "six:[::1]"),
    ("dns", "10.0.0.1"),
    ("dns_search", "corp.local"),
    ("dns_options", "ndots:2"),
    ("cap_add", "net_admin"),
    ("cap_drop", "all"),
    ("devices", "/dev/kvm:/dev/kvm:rw"),
    ("group_add", "1000"),
    ("expose", "80-90/udp"),
    ("device_cgroup_rules", "c 189:* rwm"),
    ("security_opt", "no-new-privileges:true"),
    ("tmpfs", "/run:size=64m,mode=1777"),
];
const TEXTS: [(&str, &str); 14] = [
    ("hostname", "web-1"),
    ("domainname", "corp.local"),
    ("uts", "host"),
    ("userns_mode", "host"),
    ("cgroup", "private"),
    ("cgroup_parent", "web.slice"),
    ("pid", "host"),
    ("ipc", "shareable"),
    ("cpuset", "0-3,7"),
    ("platform", "linux/arm64"),
    ("runtime", "runsc"),
    ("gpus", "device=0,1"),
    ("cpu_shares", "512"),
    ("memswap_limit", "1GiB"),
];

/// Containers with every kind of setting. Each list or string setting is either unset or has one valid sample
/// value.
fn container() -> BoxedStrategy<Container> {
    let image = prop_oneof!["[a-z0-9]{1,8}", "[a-z]{1,5}\\.local:5000/[a-z]{1,5}:[a-z0-9]{1,5}"];
    let words = (sample::select(&Pull::WORDS[..]), sample::select(&Network::WORDS[..]));
    let maps = (btree_map("[a-z.]{1,9}", text(), 0..3), btree_map("net\\.[a-z]{1,9}", text(), 0..2));
    let rlimit_name = sample::select(&RLIMITS[..]).prop_map(|(name, _)| name.to_owned());
    let sizes = (btree_map(rlimit_name, rlimit(), 0..2), option::of(4096u64..=1 << 40));
    let ends = (option::of(vec(text(), 0..3)), option::of(healthcheck()), option::of((text(), text())));
    let auth = option::of((text(), "[a-z]{1,8}"));
    (image, words, any::<u32>(), maps, sizes, ends, auth)
        .prop_map(
            |(
                image,
                (pull, network),
                bits,
                (labels, sysctls),
                (ulimits, shm_bytes),
                (entrypoint, check, auth),
                logging,
            )| {
                let mut container =
                    Container { labels, sysctls, ulimits, shm_bytes, entrypoint, ..Container::new(image) };
                (container.pull, container.network) = (pull.1, network.1);
                container.healthcheck = check;
                container.auth = auth.map(|(username, password)| Auth { username, password });
                container.logging = logging.map(|(value, driver)| Logging {
                    driver,
                    options: BTreeMap::from([("a-b".into(), value)]),
                });
                let mut bit = (0..32).map(|at| bits & (1 << at) != 0);
                let mut next = || bit.next().unwrap_or(false);
                for (key, list) in lists_mut(&mut container) {
                    let known = LISTS.iter().find(|(name, _)| *name == key);
                    list.extend(known.filter(|_| next()).map(|(_, value)| (*value).to_owned()));
                }
                for (key, text) in strings_mut(&mut container) {
                    let known = TEXTS.iter().find(|(name, _)| *name == key);
                    *text = known.filter(|_| next()).map(|(_, value)| (*value).to_owned());
                }
                container.flags_mut().into_iter().for_each(|(_, flag)| *flag = next());
                let may_share = container.network == Network::None && container.hostname.is_none();
                container.network_of = may_share.then(|| "vpn".to_owned());
                container.aliases.retain(|_| container.network.publishes());
                container
            },
        )
        // Box the strategy, because its value tree would overflow the thread's stack.
        .boxed()
}

/// Removes ports without an unambiguous listener, and adds a port mapping to those that a container
/// publishes.
fn with_valid_ports(mut group: Group) -> Group {
    let ports = std::mem::take(&mut group.ports);
    // The generated static ports are above these numbers.
    for ((name, mut port), to) in ports.into_iter().zip(80..) {
        group.ports.insert(name.clone(), port);
        let container = group.listener(&name).and_then(|task| group.tasks.get(task)?.container());
        let (known, publishes) = (container.is_some(), container.is_some_and(|it| it.network.publishes()));
        if publishes {
            (port.to, port.protocol) = (Some(to), Protocol::Both);
            port.address = Some(std::net::Ipv6Addr::LOCALHOST.into());
            group.ports.insert(name, port);
        } else if !known && group.tasks.values().all(|task| task.container().is_some()) {
            group.ports.remove(&name);
        } else if group.tasks.values().all(|task| task.container().is_none()) && !group.kind.is_batch() {
            group.ports.insert(name, Port { to: Some(to), ..port });
        }
    }
    group
}

/// A relative path whose components use any valid characters.
fn relative() -> impl Strategy<Value = String> {
    let part = prop_oneof!["[a-z0-9._-]{1,10}", "\\PC{1,8}", "[ab: #'\"-]{1,8}"];
    let plain = |part: String| {
        let part = part.replace(['/', '$', '\0'], "x");
        if part == "." || part == ".." { "x".to_owned() } else { part }
    };
    vec(part.prop_map(plain), 1..4).prop_map(|parts| parts.join("/"))
}

fn absolute() -> impl Strategy<Value = String> {
    relative().prop_map(|path| format!("/{path}"))
}

fn file() -> impl Strategy<Value = TaskFile> {
    let content = prop_oneof![
        text().prop_map(String::into_bytes),
        "[$v{ar.x}\n]{0,20}".prop_map(String::into_bytes),
        Just(b"$${var.a} ${var.b} ${job.name}".to_vec()),
        vec(any::<u8>(), 0..30),
    ];
    (relative(), content, 0u32..=0o777).prop_map(|(to, content, mode)| TaskFile {
        to,
        content: content.into(),
        mode,
        owner: None,
    })
}

/// Files whose destinations do not overlap.
fn files() -> impl Strategy<Value = Vec<TaskFile>> {
    let disjoint = |files: &Vec<TaskFile>| overlap(files.iter().map(|file| file.to.as_str())).is_none();
    vec(file(), 0..3).prop_filter("overlapping paths", disjoint)
}

fn volume() -> impl Strategy<Value = Volume> {
    let source = prop_oneof![name().prop_map(VolumeSource::Host), absolute().prop_map(VolumeSource::Path)];
    (source, any::<bool>(), any::<bool>()).prop_map(|(source, read_only, shared)| Volume {
        read_only,
        shared,
        ..Volume::new(source)
    })
}

fn lifecycle() -> impl Strategy<Value = Lifecycle> {
    prop_oneof![
        4 => Just(Lifecycle::Main),
        1 => any::<bool>().prop_map(|sidecar| Lifecycle::Prestart { sidecar }),
        1 => any::<bool>().prop_map(|sidecar| Lifecycle::Poststart { sidecar }),
        1 => Just(Lifecycle::Poststop),
    ]
}

fn rlimit() -> impl Strategy<Value = Rlimit> {
    (option::of(0..=MAX_RLIMIT), option::of(0..=MAX_RLIMIT)).prop_map(|(one, other)| match (one, other) {
        (Some(one), Some(other)) => Rlimit { soft: Some(one.min(other)), hard: Some(one.max(other)) },
        (one, other) => Rlimit { soft: one.or(other), hard: None },
    })
}

fn confinement() -> impl Strategy<Value = Confinement> {
    let rlimit_name = sample::select(&RLIMITS[..]).prop_map(|(name, _)| name.to_owned());
    let capabilities = sample::subsequence(CAPABILITIES.to_vec(), 0..5).prop_map(|mut names| {
        names.sort_unstable();
        names.into_iter().map(str::to_owned).collect::<Vec<_>>()
    });
    let isolate =
        any::<[bool; 4]>().prop_map(|[pid, ipc, mount, network]| Isolate { pid, ipc, mount, network });
    let numbers = (option::of(-20i8..=19), option::of(-1000i16..=1000));
    (btree_map(rlimit_name, rlimit(), 0..4), numbers, option::of(capabilities), any::<bool>(), isolate)
        .prop_map(|(rlimits, (nice, oom_score_adj), capabilities, new_privileges, isolate)| Confinement {
            rlimits,
            nice,
            oom_score_adj,
            capabilities,
            new_privileges,
            isolate,
        })
}

/// Reservations, and limits that are either unset or at least as large.
fn resources() -> impl Strategy<Value = (Resources, Limits)> {
    let cpu = (1u64..=4_096_000, option::of(0u64..=4_096_000))
        .prop_map(|(cpu, more)| (cpu, more.map(|more| (cpu + more).min(4_096_000))));
    let memory = (1u64..=1 << 49, option::of(0u64..=1 << 49))
        .prop_map(|(memory, more)| (memory, more.map(|more| (memory + more).max(MIN_MEMORY_LIMIT))));
    (cpu, memory, option::of(1..=MAX_PIDS)).prop_map(|(cpu, memory, pids)| {
        let resources = Resources { cpu_millis: cpu.0, memory_bytes: memory.0 };
        (resources, Limits { cpu_millis: cpu.1, memory_bytes: memory.1, pids })
    })
}

fn logs() -> impl Strategy<Value = LogPolicy> {
    let kept = (1u32..=1000, MIN_LOG_FILE_BYTES..=1 << 50, millis(0, 1 << 35));
    (kept, option::of(absolute()), any::<bool>()).prop_map(
        |((max_files, max_file_bytes, retain), file, journald)| LogPolicy {
            max_files,
            max_file_bytes,
            retain,
            file,
            journald,
        },
    )
}

fn task() -> BoxedStrategy<Task> {
    let env_file = (absolute(), any::<bool>()).prop_map(|(path, optional)| NodeEnvFile { path, optional });
    let program = (program(), btree_map(key(), text(), 0..5), resources(), logs());
    let ends = (1i32..=SIGNAL_MAX, millis(0, 1 << 30), lifecycle(), any::<bool>());
    let found = (
        files(),
        templates(),
        vec(env_file, 0..3),
        templates::secrets(),
        templates::artifacts(),
        confinement(),
    );
    (program, ends, found)
        .prop_map(|(program, ends, found)| {
            let ((program, args, user, workdir), env, (resources, limits), logs) = program;
            let (stop_signal, stop_timeout, lifecycle, critical) = ends;
            let (files, templates, env_files, secrets, artifacts, mut confinement) = found;
            let mut stop_signal = stop_signal;
            if matches!(program, Program::Container(_)) {
                stop_signal = if critical { 0 } else { stop_signal };
                confinement =
                    Confinement { oom_score_adj: confinement.oom_score_adj, ..Confinement::default() };
            }
            Task {
                program,
                args,
                user,
                workdir,
                sensitive_env: env.keys().step_by(2).cloned().collect(),
                env,
                resources,
                stop_signal,
                stop_timeout,
                before_stop: if critical && !stop_timeout.is_zero() {
                    vec!["hand-over".into(), "--now".into()]
                } else {
                    Vec::new()
                },
                logs,
                lifecycle,
                critical,
                restart: None,
                after: Vec::new(),
                limits,
                files,
                templates,
                env_files,
                secrets,
                secret_versions: BTreeMap::new(),
                artifacts,
                mounts: Vec::new(),
                confinement,
            }
        })
        .boxed()
}

fn ports() -> impl Strategy<Value = BTreeMap<String, Port>> {
    btree_map(name(), option::of(100u16..), 0..4).prop_map(|ports| {
        let mut taken = BTreeSet::new();
        let fits = |(_, number): &(String, Option<u16>)| number.is_none_or(|number| taken.insert(number));
        let ports: Vec<(String, Option<u16>)> = ports.into_iter().filter(fits).collect();
        let port = |number: Option<u16>| number.map_or(Port::DYNAMIC, Port::fixed);
        ports.into_iter().map(|(name, number)| (name, port(number))).collect()
    })
}

fn placement() -> impl Strategy<Value = Placement> {
    let expression = || {
        prop_oneof![
            "[a-z]{1,8}".prop_map(|text| format!("meta[\"{text}\"] != \"#: {text}\"")),
            Just("version(attr.kernel) >= version('5.10')".to_owned()),
            "[a-z ]{0,8}".prop_map(|text| format!("node.name in [\"{text}\"]")),
        ]
    };
    let fact = || prop_oneof![Just("node".to_owned()), "(meta|attr)\\.[a-zé.]{1,8}"];
    let affinity = (expression(), -100i8..=100).prop_map(|(when, weight)| Affinity { when, weight });
    let targets = btree_map("[a-z0-9: ]{1,6}", 0u8..=30, 0..3);
    let spread =
        (fact(), 1u8..=100, targets).prop_map(|(over, weight, targets)| Spread { over, weight, targets });
    (
        vec(expression(), 0..3),
        vec(affinity, 0..3),
        vec(spread, 0..3),
        option::of(fact()),
        option::of("[a-z0-9.-]{1,10}"),
    )
        .prop_map(|(constraints, affinities, spread, distinct, node)| Placement {
            constraints,
            affinities,
            spread,
            distinct,
            node,
        })
}

/// A group with at least one main task, which mounts some of the group's volumes.
fn group(kind: JobType) -> impl Strategy<Value = Group> {
    let policies =
        (restart(), reschedule(), option::of(millis(1000, 1 << 35)), option::of(millis(0, 1 << 30)));
    let fence = (option::of(millis(3000, 3_600_000)), any::<bool>());
    let volumes = btree_map(name(), volume(), 0..3);
    let mounts = vec((any::<sample::Index>(), absolute(), any::<bool>()), 0..3);
    (0u32..=10_000, btree_map(name(), task(), 1..3), ports(), policies, volumes, mounts, placement(), fence)
        .prop_map(
            move |(
                count,
                mut tasks,
                ports,
                (restart, reschedule, max_run, shutdown_delay),
                volumes,
                mounts,
                placement,
                (stop_after, singleton),
            )| {
                if let Some(task) = tasks.values_mut().next() {
                    task.lifecycle = Lifecycle::Main;
                    for (index, to, read_only) in mounts.into_iter().filter(|_| !volumes.is_empty()) {
                        let volume =
                            volumes.keys().nth(index.index(volumes.len())).cloned().unwrap_or_default();
                        if task.mounts.iter().all(|other| other.to != to) {
                            task.mounts.push(Mount { volume, to, read_only, options: Vec::new() });
                        }
                    }
                }
                let max_run = max_run.filter(|_| kind.is_batch());
                let Placement { constraints, node, .. } = placement.clone();
                let (count, placement) = match kind.is_per_node() {
                    true => (1, Placement { constraints, node, ..Placement::default() }),
                    false => (count, placement),
                };
                with_valid_ports(Group {
                    stop_after,
                    on_loss: match (count % 3, kind) {
                        (0, JobType::Service) if stop_after.is_none() && !singleton => OnLoss::KeepOriginal,
                        (1, JobType::Service | JobType::Batch | JobType::SysBatch) => OnLoss::Wait,
                        _ => OnLoss::KeepReplacement,
                    },
                    singleton: singleton && !kind.is_per_node() && count <= 1,
                    count,
                    ports,
                    restart,
                    reschedule,
                    volumes,
                    max_run,
                    placement,
                    shutdown_delay,
                    ..Group::new(kind, tasks)
                })
            },
        )
}

/// Adds the settings of the name, which a batch group lacks.
fn with_name_settings(group: impl Strategy<Value = Group>) -> impl Strategy<Value = Group> {
    let access = (btree_set(name(), 0..3), any::<bool>())
        .prop_map(|(allow_from, private)| Access { allow_from, private });
    let settings = (access, option::of(millis(0, 1 << 30)), proptest::collection::vec(route(), 0..3));
    (group, settings, any::<[bool; 4]>()).prop_map(|(group, (access, drain_timeout, mut routes), flags)| {
        routes.iter_mut().take(1).for_each(|route| forward_if_possible(route, &group, flags));
        if group.kind.is_batch() { group } else { Group { drain_timeout, access, routes, ..group } }
    })
}

/// Turns a redirect into a route with all options, if the group has a port without a service.
fn forward_if_possible(route: &mut Route, group: &Group, [exact, sticky, compress, buffer]: [bool; 4]) {
    let is_free = |name: &String| group.services.iter().all(|service| service.port.as_ref() != Some(name));
    let mut ports = group.ports.iter().filter(|(name, port)| port.protocol != Protocol::Udp && is_free(name));
    let Some((port, _)) = ports.next() else { return };

    let headers = BTreeMap::from([("x-a".to_owned(), "b: c".to_owned()), ("x-d".to_owned(), String::new())]);
    *route = Route {
        port: Some(port.clone()),
        redirect: None,
        redirect_rules: vec![RedirectRule { from: "/(a)$".into(), to: "/${1}b".into(), permanent: true }],
        forward_auth: Some(ForwardAuth { url: "http://auth/a".into(), headers: vec!["x-user".into()] }),
        request_headers: headers.clone(),
        response_headers: headers,
        max_body: Some(1 << 20),
        backend_tls: sticky,
        exact,
        sticky,
        compress,
        buffer,
        ..route.clone()
    };
}

/// A redirect, which is valid with any ports.
fn route() -> impl Strategy<Value = Route> {
    let secrets = (name(), name()).prop_map(|(certificate, key)| RouteTls::Secrets { certificate, key });
    let tls = prop_oneof![Just(RouteTls::Auto), Just(RouteTls::None), secrets];
    let rules = (any::<bool>(), option::of(any::<std::net::IpAddr>()), option::of(name()));
    ("[a-z]{16}\\.example", "(/[a-z:@]{1,4}){1,2}", rules, tls).prop_map(
        |(host, path, (strip_prefix, client, basic_auth), tls)| Route {
            path,
            strip_prefix,
            redirect: Some("https://example.com".to_owned()),
            allow_ips: client.map(Into::into).into_iter().collect(),
            basic_auth,
            tls,
            ..Route::new(host)
        },
    )
}

/// Adds dependencies on other jobs and on groups that sort earlier by name, so that there is no cycle.
fn with_dependencies(
    mut job: Job,
    picks: &[(sample::Index, sample::Index, Condition, Option<String>)],
) -> Job {
    let names: Vec<String> = job.groups.keys().cloned().collect();
    for (index, other, condition, of_job) in picks {
        let (index, other) = (index.index(names.len()), other.index(names.len() + 1));
        let of_job = of_job.clone().filter(|name| *name != job.key.name);
        let group = names.get(other).filter(|_| of_job.is_some() || other < index).cloned();
        let never_ends = |name: &String| !job.groups[name].kind.is_batch();
        let never_completes =
            of_job.is_none() && *condition == Condition::Completed && group.as_ref().is_some_and(never_ends);
        let condition = if never_completes { Condition::Healthy } else { *condition };
        let Some(dependent) = job.groups.get_mut(&names[index]) else { continue };
        let is_duplicate = |known: &Dependency| (&known.job, &known.group) == (&of_job, &group);
        if (group.is_some() || of_job.is_some()) && !dependent.depends_on.iter().any(is_duplicate) {
            dependent.depends_on.push(Dependency { job: of_job, group, condition });
        }
    }
    job
}

/// Any job that a job file can describe.
pub(crate) fn job() -> impl Strategy<Value = Job> {
    runs::with_runs(job_without_runs()).prop_map(|mut job| {
        for group in job.groups.values_mut().filter(|it| {
            !job.colocate && !it.kind.is_per_node() && it.volumes.is_empty() && it.count % 2 == 1
        }) {
            let (volume, restore) =
                ((group.count % 4 == 1).then(|| "data".to_owned()), group.kind.is_batch());
            group.volumes.insert(
                "other".into(),
                Volume::new(VolumeSource::Of { owner: "db.0".into(), volume, restore }),
            );
        }
        mount_all_volumes(&mut job);
        job
    })
}

/// Mounts the volumes that no task has yet in the first container.
fn mount_all_volumes(job: &mut Job) {
    for group in job.groups.values_mut() {
        for name in group.volumes.keys() {
            let is_mounted =
                group.tasks.values().flat_map(|task| &task.mounts).any(|mount| mount.volume == *name);
            if !is_mounted
                && let Some(task) = group.tasks.values_mut().find(|task| task.container().is_some())
            {
                let to = format!("/otherwise-unused/{name}");
                task.mounts.push(Mount { volume: name.clone(), to, read_only: true, options: Vec::new() });
            }
        }
    }
}

fn job_without_runs() -> impl Strategy<Value = Job> {
    let kind = || sample::select(&JobType::ALL[..]);
    let key_of_job = (name(), name()).prop_map(|(namespace, name)| JobKey { namespace, name });
    // Without the boxes, generating a group overflows the stack of a test thread.
    let group = kind().prop_flat_map(|kind| {
        update::with_policies(services::with_services(with_name_settings(group(kind).boxed()).boxed()))
            .boxed()
    });
    let groups = (kind(), btree_map(name(), group, 1..3));
    let condition = sample::select(Condition::WORDS.map(|(_, condition)| condition).to_vec());
    let pick = (any::<sample::Index>(), any::<sample::Index>(), condition, option::of(name()));
    let kinds = btree_set(sample::select(AlertKind::ALL), 0..3);
    let alerts = (btree_set(name(), 0..3), kinds, any::<bool>()).prop_map(|(channels, on, mute)| JobAlerts {
        channels,
        on,
        mute,
    });
    (
        key_of_job,
        1u8..=100,
        btree_map(key(), text(), 0..4),
        groups,
        vec(pick, 0..4),
        alerts,
        (any::<u8>(), text()),
    )
        .prop_map(|(key, priority, meta, (kind, groups), picks, alerts, (bits, text))| {
            let job =
                with_dependencies(Job { priority, meta, alerts, ..Job::new(key, kind, groups) }, &picks);
            docker::with_docker_settings(job, bits, &text)
        })
}

/// Mutable version of `lists`.
fn lists_mut(container: &mut Container) -> [(&'static str, &mut Vec<String>); 15] {
    [
        ("ports", &mut container.ports),
        ("aliases", &mut container.aliases),
        ("extra_hosts", &mut container.extra_hosts),
        ("dns", &mut container.dns),
        ("dns_search", &mut container.dns_search),
        ("dns_options", &mut container.dns_options),
        ("cap_add", &mut container.cap_add),
        ("cap_drop", &mut container.cap_drop),
        ("devices", &mut container.devices),
        ("group_add", &mut container.group_add),
        ("security_opt", &mut container.security_opt),
        ("tmpfs", &mut container.tmpfs),
        ("expose", &mut container.expose),
        ("device_cgroup_rules", &mut container.device_cgroup_rules),
        ("gpu_capabilities", &mut container.gpu_capabilities),
    ]
}

/// Mutable version of `strings`.
fn strings_mut(container: &mut Container) -> [(&'static str, &mut Option<String>); 15] {
    [
        ("hostname", &mut container.hostname),
        ("pid", &mut container.pid),
        ("ipc", &mut container.ipc),
        ("cpuset", &mut container.cpuset),
        ("platform", &mut container.platform),
        ("runtime", &mut container.runtime),
        ("domainname", &mut container.domainname),
        ("network_of", &mut container.network_of),
        ("uts", &mut container.uts),
        ("userns_mode", &mut container.userns_mode),
        ("cgroup", &mut container.cgroup),
        ("cgroup_parent", &mut container.cgroup_parent),
        ("gpus", &mut container.gpus),
        ("cpu_shares", &mut container.cpu_shares),
        ("memswap_limit", &mut container.memswap_limit),
    ]
}
