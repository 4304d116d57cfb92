//! The keys of `services`.

use proto::model::Check;
use proto::model::service::REGISTRIES;

use super::shape::Shape::{self, Bool, Duration, Either, List, Map, Name, Table, Text, Whole, Words};
use super::tables::{acted, later};
use super::{Key, Level};

const TAGS: &str = "this version has no canaries: write `tags`";
const NONE: Shape = Words(&["none"]);
const IN_A_ROW: Shape = Whole(1, Check::IN_A_ROW_MOST as i64);

pub(super) const SERVICE: &[Key] = &[
    acted("port", Name, "The port of the group at which it is reached; the only one if it is not written"),
    acted(
        "checks",
        Either(&List(&Table(Level::Check)), &NONE),
        "How it is known to be well; whether the port takes connections if it is not written",
    ),
    acted(
        "check_restart",
        Either(&Table(Level::CheckRestart), &NONE),
        "When its task is restarted because a check fails; `none` if it is not written",
    ),
    acted(
        "name",
        Text,
        "What others call it; the name of the job, with that of the port if there are several",
    ),
    acted("task", Name, "The task that offers it, where several could"),
    acted("tags", List(&Text), "Words that registries such as Consul show beside it"),
    acted("meta", Map(&Text), "Texts by name that registries show beside it"),
    acted(
        "address",
        Text,
        "The address that registries show: `private`, that of the node, if it is not written, `public`, `node`, `container`, or a literal one",
    ),
    later("canary_tags", TAGS),
    acted(
        "announce_in",
        List(&Words(&REGISTRIES)),
        "In which of its agent's registries it is shown; in all if it is not written",
    ),
    acted(
        "on_down",
        Words(&["remove", "critical"]),
        "What registries show while its task is down between two tries; `remove` if it is not written",
    ),
];

pub(super) const CHECK: &[Key] = &[
    acted("http", Text, "A path that is asked for: 200 to 299 is a good answer"),
    acted("tcp", Bool, "Whether the port takes a connection"),
    acted(
        "grpc",
        Text,
        "A service that the health service of gRPC is asked about; empty for the whole server",
    ),
    acted(
        "script",
        List(&Text),
        "A program and its arguments, run as the task runs: exit 0 is a good answer",
    ),
    acted("docker", Bool, "What the container's own health check says"),
    acted("ttl", Duration, "Whether the task has touched the file `alive` in its directory within this time"),
    acted("interval", Duration, "Between two questions, at least 1s; 10s if it is not written"),
    acted("timeout", Duration, "After that the answer is a bad one; 2s if it is not written"),
    acted("success", IN_A_ROW, "Good answers in a row that make it pass again; 1 if it is not written"),
    acted(
        "failures",
        IN_A_ROW,
        "Bad answers in a row that make it fail; 3, of `docker` 1, if it is not written",
    ),
    acted(
        "initial",
        Words(&["critical", "passing"]),
        "What it counts as before its first answer; `critical` if it is not written",
    ),
    acted("method", Text, "Of `http`: the method; GET if it is not written"),
    acted("headers", Map(&Text), "Of `http`: headers of the request"),
    acted("body", Text, "Of `http`: what is sent"),
    acted("tls", Bool, "Of `http`: whether to ask with TLS, whatever the certificate is for"),
];

pub(super) const CHECK_RESTART: &[Key] = &[
    acted("limit", IN_A_ROW, "Bad answers in a row; 3 if it is not written"),
    acted("grace", Duration, "Those that come sooner after a start do not count; 10s if it is not written"),
];
