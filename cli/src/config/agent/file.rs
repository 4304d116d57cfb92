//! Combines agent.yml with the agent's flags.

use std::time::Duration;

use client::artifacts::Limits;
use client::drivers::docker;
use jobspec::yaml::{Decode, Entries, Node, Reader};
use proto::catalog::DEFAULT_TUNNEL_PORT;

use super::{Config, Flags};
use crate::address::Address;
use crate::config::origin::Setting;
use crate::config::registrator::{self, RegistratorConfig};
use crate::config::registries;
use crate::config::sources::Sources;
use crate::config::values::{self, any, port_or_address};
use crate::config::{grants, logging, networks, watch};
use crate::host;

/// Minimum value of `drain_on_shutdown`.
const MIN_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

const KEYS: &[&str] = &[
    "name",
    "data_dir",
    "servers",
    "token_file",
    "join_token_file",
    "advertise",
    "networks",
    "names",
    "names_port",
    "ingress_http",
    "ingress_https",
    "http",
    "meta",
    "failure_domain",
    "capacity",
    "reserve",
    "volumes",
    "allow_paths",
    "allow_root",
    "allow_users",
    "default_user",
    "drain_on_shutdown",
    "artifacts",
    "docker",
    "registries",
    "registrator",
    "watch",
    "log_level",
    "log_json",
];

/// Decodes agent.yml and applies the flags, except `--servers` and `--token`. Errors are collected in `reader`.
pub(super) fn decode(reader: &mut Reader<'_>, path: &str, root: Option<&Node>, flags: &Flags) -> Config {
    let root = root.map(|root| Entries::read(reader, root, "agent.yml", KEYS));
    let mut from = Sources::new(reader, path, root, &flags.origins);
    let drain: Decode<_> = |reader, node, key| reader.duration(node, key, MIN_DRAIN_TIMEOUT);
    Config {
        name: from.get("name", flags.name.clone(), values::node_name, host::host_name()),
        data_dir: from.get("data_dir", flags.data_dir.clone(), values::path, host::default_data_dir("agent")),
        servers: from.get("servers", None, values::servers, vec![Address::default()]),
        token_file: from.optional("token_file", &flags.token_file, values::path),
        join_token_file: from.optional("join_token_file", &flags.join_token_file, values::path),
        advertise: from.optional("advertise", &flags.advertise, values::text),
        networks: from.all("networks", &flags.networks, networks::decode),
        names: from.get("names", flags.names, values::boolean, true),
        names_port: from.get("names_port", flags.names_port, port, DEFAULT_TUNNEL_PORT),
        ingress_http: from.get("ingress_http", flags.ingress_http, port_or_address, any(80)),
        ingress_https: from.get("ingress_https", flags.ingress_https, port_or_address, any(443)),
        http: from.optional("http", &flags.http, values::socket),
        meta: from.all("meta", &flags.meta, values::meta),
        failure_domain: from.optional("failure_domain", &flags.failure_domain, values::node_name),
        capacity: from.get("capacity", flags.capacity, values::amounts, Default::default()),
        reserve: from.get("reserve", flags.reserve, values::amounts, Default::default()),
        volumes: from.all("volumes", &flags.volumes, grants::volumes),
        allow_paths: from.all("allow_paths", &flags.allow_paths, grants::paths),
        allow_root: from.get("allow_root", flags.allow_root.clone(), grants::namespaces, Default::default()),
        allow_users: from.all("allow_users", &flags.allow_users, grants::users),
        default_user: from.optional("default_user", &flags.default_user, values::text),
        drain_on_shutdown: from.optional("drain_on_shutdown", &flags.drain_on_shutdown, drain),
        artifacts: from.merged("artifacts", "max_download", values::artifact_limits, |file| {
            Some(Limits { max_download: flags.artifacts_max_download?, ..file })
        }),
        docker: from.merged("docker", "socket", values::docker_config, |file| {
            Some(docker::Config { socket: flags.docker_socket.clone()?, ..file })
        }),
        registries: from.merged("registries", "consul", registries::decode, |mut file| {
            file.consul.get_or_insert_default().address = Some(flags.registries_consul.clone()?);
            Some(file)
        }),
        registrator: from.merged("registrator", "containers", registrator::decode, |file| {
            Some(RegistratorConfig { containers: flags.registrator_containers, ..file })
        }),
        watch: from.all("watch", &flags.watch, watch::decode),
        log_level: logging::level(&mut from, &flags.logging),
        log_json: from.get("log_json", Some(flags.logging.log_json), values::boolean, false),
        token: Setting::default(false),
        // This must come after all keys have been read.
        overridden: from.overridden(),
    }
}

fn port(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<u16> {
    u16::try_from(reader.integer(node, key, 1..=u16::MAX.into())?).ok()
}
