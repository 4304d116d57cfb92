//! Reads agent.yml.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use client::drivers::docker;
use jobspec::yaml::{Node, Reader};
use proto::model::{Grant, Namespaces};

use crate::address::Address;
use crate::config::networks::{self, Networks};
use crate::config::origin::Setting;
use crate::config::registrator::{self, RegistratorConfig};
use crate::config::registries::{self, Registries};
use crate::config::table::{Key, Table, supported, unsupported};
use crate::config::values::{self, ResourceAmounts};
use crate::config::{grants, logging, watch};

/// Minimum value of `drain_on_shutdown`.
const MIN_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

const KEYS: &[Key] = &[
    supported("name"),
    supported("data_dir"),
    supported("servers"),
    supported("token_file"),
    supported("join_token_file"),
    supported("advertise"),
    supported("networks"),
    supported("names"),
    supported("names_port"),
    supported("ingress_http"),
    supported("ingress_https"),
    supported("http"),
    supported("meta"),
    supported("failure_domain"),
    supported("capacity"),
    supported("reserve"),
    supported("volumes"),
    supported("allow_paths"),
    supported("allow_root"),
    supported("allow_users"),
    supported("default_user"),
    supported("drain_on_shutdown"),
    supported("artifacts"),
    supported("docker"),
    supported("registries"),
    supported("registrator"),
    supported("watch"),
    supported("log_level"),
    supported("log_json"),
    unsupported("namespaces", "every node accepts allocations from all namespaces"),
];

/// The settings found in agent.yml.
#[derive(Default)]
pub(super) struct FileSettings {
    pub(super) name: Option<Setting<String>>,
    pub(super) data_dir: Option<Setting<PathBuf>>,
    pub(super) servers: Option<Setting<Vec<Address>>>,
    pub(super) token_file: Option<Setting<Option<PathBuf>>>,
    pub(super) join_token_file: Option<Setting<Option<PathBuf>>>,
    pub(super) advertise: Option<Setting<Option<String>>>,
    pub(super) networks: Option<Setting<Networks>>,
    pub(super) names: Option<Setting<bool>>,
    pub(super) names_port: Option<Setting<u16>>,
    pub(super) ingress_http: Option<Setting<SocketAddr>>,
    pub(super) ingress_https: Option<Setting<SocketAddr>>,
    pub(super) http: Option<Setting<Option<SocketAddr>>>,
    pub(super) meta: Option<Setting<BTreeMap<String, String>>>,
    pub(super) failure_domain: Option<Setting<Option<String>>>,
    pub(super) capacity: Option<Setting<ResourceAmounts>>,
    pub(super) reserve: Option<Setting<ResourceAmounts>>,
    pub(super) volumes: Option<Setting<BTreeMap<String, Grant<PathBuf>>>>,
    pub(super) allow_paths: Option<Setting<Vec<Grant<PathBuf>>>>,
    pub(super) allow_root: Option<Setting<Namespaces>>,
    pub(super) allow_users: Option<Setting<Vec<Grant<String>>>>,
    pub(super) default_user: Option<Setting<Option<String>>>,
    pub(super) drain_on_shutdown: Option<Setting<Option<Duration>>>,
    pub(super) artifacts: Option<Setting<client::artifacts::Limits>>,
    pub(super) docker: Option<Setting<docker::Config>>,
    pub(super) registries: Option<Setting<Registries>>,
    pub(super) registrator: Option<Setting<RegistratorConfig>>,
    pub(super) watch: Option<Setting<Vec<String>>>,
    pub(super) log_level: Option<Setting<String>>,
    pub(super) log_json: Option<Setting<bool>>,
}

/// Decodes agent.yml. Errors are collected in `reader`.
pub(super) fn decode(reader: &mut Reader<'_>, path: &str, root: Option<&Node>) -> FileSettings {
    let table = Table::read(reader, path, root, KEYS, "agent.yml");
    let text = |reader: &mut Reader<'_>, key: &str| {
        table.get(reader, key, |reader, node| reader.text(node, key).map(|text| Some(text.to_owned())))
    };
    let listener = |reader: &mut Reader<'_>, key| {
        table.get(reader, key, |reader, node| values::port_or_address(reader, node, key))
    };
    FileSettings {
        name: table.get(reader, "name", values::node_name),
        data_dir: table.get(reader, "data_dir", |reader, node| values::path(reader, node, "data_dir")),
        servers: table.get(reader, "servers", |reader, node| values::servers(reader, node, "servers")),
        token_file: table
            .get(reader, "token_file", |reader, node| values::path(reader, node, "token_file").map(Some)),
        join_token_file: table.get(reader, "join_token_file", |reader, node| {
            values::path(reader, node, "join_token_file").map(Some)
        }),
        advertise: text(reader, "advertise"),
        networks: table.get(reader, "networks", networks::decode),
        names: table.get(reader, "names", |reader, node| values::boolean(reader, node, "names")),
        names_port: table.get(reader, "names_port", |reader, node| {
            u16::try_from(reader.integer(node, "names_port", 1..=u16::MAX.into())?).ok()
        }),
        ingress_http: listener(reader, "ingress_http"),
        ingress_https: listener(reader, "ingress_https"),
        http: table.get(reader, "http", |reader, node| values::socket(reader, node, "http").map(Some)),
        meta: table.get(reader, "meta", |reader, node| values::meta(reader, node, "meta")),
        failure_domain: table
            .get(reader, "failure_domain", |reader, node| values::node_name(reader, node).map(Some)),
        capacity: table.get(reader, "capacity", |reader, node| values::amounts(reader, node, "capacity")),
        reserve: table.get(reader, "reserve", |reader, node| values::amounts(reader, node, "reserve")),
        volumes: table.get(reader, "volumes", grants::volumes),
        allow_paths: table.get(reader, "allow_paths", grants::paths),
        allow_root: table
            .get(reader, "allow_root", |reader, node| grants::namespaces(reader, node, "allow_root")),
        allow_users: table.get(reader, "allow_users", grants::users),
        default_user: text(reader, "default_user"),
        drain_on_shutdown: table.get(reader, "drain_on_shutdown", |reader, node| {
            reader.duration(node, "drain_on_shutdown", MIN_DRAIN_TIMEOUT).map(Some)
        }),
        artifacts: table.get(reader, "artifacts", values::artifact_limits),
        docker: table.get(reader, "docker", values::docker_config),
        registries: table.get(reader, "registries", registries::decode),
        registrator: table.get(reader, "registrator", registrator::decode),
        watch: table.get(reader, "watch", watch::decode),
        log_level: table.get(reader, "log_level", logging::decode_level),
        log_json: table.get(reader, "log_json", |reader, node| values::boolean(reader, node, "log_json")),
    }
}
