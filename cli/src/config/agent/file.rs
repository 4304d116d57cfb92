//! Reads agent.yml.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use client::drivers::docker;
use jobspec::yaml::{Node, Reader};

use crate::address::Address;
use crate::config::adopt::{self, Adopt};
use crate::config::networks::{self, Networks};
use crate::config::origin::Setting;
use crate::config::registries::{self, Registries};
use crate::config::table::{Key, Table, acted, later};
use crate::config::values::{self, Amounts};
use crate::config::{logging, watch};

/// The shortest time in which a node's work may move.
const DRAIN_LEAST: Duration = Duration::from_secs(1);

const KEYS: &[Key] = &[
    acted("name"),
    acted("data_dir"),
    acted("servers"),
    acted("token_file"),
    acted("key_file"),
    acted("advertise"),
    acted("networks"),
    acted("http"),
    acted("meta"),
    acted("failure_domain"),
    acted("capacity"),
    acted("reserve"),
    acted("volumes"),
    acted("allow_paths"),
    acted("allow_root"),
    acted("default_user"),
    acted("drain_on_shutdown"),
    acted("docker"),
    acted("registries"),
    acted("adopt"),
    acted("watch"),
    acted("log_level"),
    acted("log_json"),
    later("namespaces", "a node takes work of every namespace"),
];

/// What the file says.
#[derive(Default)]
pub(super) struct File {
    pub(super) name: Option<Setting<String>>,
    pub(super) data_dir: Option<Setting<PathBuf>>,
    pub(super) servers: Option<Setting<Vec<Address>>>,
    pub(super) token_file: Option<Setting<Option<PathBuf>>>,
    pub(super) key_file: Option<Setting<Option<PathBuf>>>,
    pub(super) advertise: Option<Setting<Option<String>>>,
    pub(super) networks: Option<Setting<Networks>>,
    pub(super) http: Option<Setting<Option<SocketAddr>>>,
    pub(super) meta: Option<Setting<BTreeMap<String, String>>>,
    pub(super) failure_domain: Option<Setting<Option<String>>>,
    pub(super) capacity: Option<Setting<Amounts>>,
    pub(super) reserve: Option<Setting<Amounts>>,
    pub(super) volumes: Option<Setting<BTreeMap<String, PathBuf>>>,
    pub(super) allow_paths: Option<Setting<Vec<PathBuf>>>,
    pub(super) allow_root: Option<Setting<bool>>,
    pub(super) default_user: Option<Setting<Option<String>>>,
    pub(super) drain_on_shutdown: Option<Setting<Option<Duration>>>,
    pub(super) docker: Option<Setting<docker::Config>>,
    pub(super) registries: Option<Setting<Registries>>,
    pub(super) adopt: Option<Setting<Adopt>>,
    pub(super) watch: Option<Setting<Vec<String>>>,
    pub(super) log_level: Option<Setting<String>>,
    pub(super) log_json: Option<Setting<bool>>,
}

/// Reads all that it says; what is wrong is kept by the reader.
pub(super) fn decode(reader: &mut Reader<'_>, path: &str, root: Option<&Node>) -> File {
    let table = Table::read(reader, path, root, KEYS, "agent.yml");
    let text = |reader: &mut Reader<'_>, key: &str| {
        table.get(reader, key, |reader, node| reader.text(node, key).map(|text| Some(text.to_owned())))
    };
    File {
        name: table.get(reader, "name", values::machine),
        data_dir: table.get(reader, "data_dir", |reader, node| values::path(reader, node, "data_dir")),
        servers: table.get(reader, "servers", |reader, node| values::servers(reader, node, "servers")),
        token_file: table
            .get(reader, "token_file", |reader, node| values::path(reader, node, "token_file").map(Some)),
        key_file: table
            .get(reader, "key_file", |reader, node| values::path(reader, node, "key_file").map(Some)),
        advertise: text(reader, "advertise"),
        networks: table.get(reader, "networks", networks::networks),
        http: table.get(reader, "http", |reader, node| values::socket(reader, node, "http").map(Some)),
        meta: table.get(reader, "meta", |reader, node| values::facts(reader, node, "meta")),
        failure_domain: table
            .get(reader, "failure_domain", |reader, node| values::machine(reader, node).map(Some)),
        capacity: table.get(reader, "capacity", |reader, node| values::amounts(reader, node, "capacity")),
        reserve: table.get(reader, "reserve", |reader, node| values::amounts(reader, node, "reserve")),
        volumes: table.get(reader, "volumes", |reader, node| values::volumes(reader, node, "volumes")),
        allow_paths: table
            .get(reader, "allow_paths", |reader, node| values::paths(reader, node, "allow_paths")),
        allow_root: table
            .get(reader, "allow_root", |reader, node| values::switch(reader, node, "allow_root")),
        default_user: text(reader, "default_user"),
        drain_on_shutdown: table.get(reader, "drain_on_shutdown", |reader, node| {
            reader.duration(node, "drain_on_shutdown", DRAIN_LEAST).map(Some)
        }),
        docker: table.get(reader, "docker", values::engine),
        registries: table.get(reader, "registries", registries::registries),
        adopt: table.get(reader, "adopt", adopt::adopt),
        watch: table.get(reader, "watch", watch::watch),
        log_level: table.get(reader, "log_level", logging::level_in_file),
        log_json: table.get(reader, "log_json", |reader, node| values::switch(reader, node, "log_json")),
    }
}
