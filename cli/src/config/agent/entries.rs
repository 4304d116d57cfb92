//! Lists the agent's effective settings with their origins.

use proto::units::{show_cpu, show_duration, show_size};

use super::Config;
use crate::address::Address;
use crate::config::entry::{self, Entry};
use crate::config::values::ResourceAmounts;
use crate::config::{grants, networks, registrator, registries, watch};

impl Config {
    #[must_use]
    pub const fn ingress_addresses(&self) -> network::control::IngressAddresses {
        network::control::IngressAddresses {
            http: self.ingress_http.value,
            https: Some(self.ingress_https.value),
        }
    }

    /// Returns the effective value and origin of every key. The token's value is omitted.
    #[must_use]
    pub fn entries(&self) -> Vec<Entry> {
        let plain = |text: &String| Some(entry::scalar(text).into_owned());
        let optional = |text: &Option<String>| entry::optional(text.as_deref());
        let mut entries = vec![
            Entry::new("name", &self.name, plain),
            Entry::new("data_dir", &self.data_dir, |path| Some(entry::path(path))),
            Entry::new("servers", &self.servers, |servers| {
                let servers: Vec<String> = servers.iter().map(Address::host_and_port).collect();
                Some(entry::list(servers.iter().map(String::as_str)))
            }),
            Entry::new("token_file", &self.token_file, |path| path.as_deref().map(entry::path)),
            Entry::new("join_token_file", &self.join_token_file, |path| path.as_deref().map(entry::path)),
            Entry::new("advertise", &self.advertise, optional),
            Entry::new("networks", &self.networks, networks::to_yaml),
            Entry::new("names", &self.names, |is_on| Some(is_on.to_string())),
            Entry::new("names_port", &self.names_port, |port| Some(port.to_string())),
            Entry::new("ingress_http", &self.ingress_http, |it| entry::optional(Some(&it.to_string()))),
            Entry::new("ingress_https", &self.ingress_https, |it| entry::optional(Some(&it.to_string()))),
            Entry::new("http", &self.http, |http| {
                entry::optional(http.map(|http| http.to_string()).as_deref())
            }),
            Entry::new("meta", &self.meta, |meta| {
                let pairs = meta.iter().map(|(key, value)| (key.as_str(), entry::scalar(value).into_owned()));
                Some(entry::mapping(pairs))
            })
            .reloadable(),
            Entry::new("failure_domain", &self.failure_domain, optional).reloadable(),
            Entry::new("capacity", &self.capacity, amounts_to_yaml).reloadable(),
            Entry::new("reserve", &self.reserve, amounts_to_yaml).reloadable(),
            Entry::new("volumes", &self.volumes, |volumes| {
                Some(entry::mapping(
                    volumes.iter().map(|(name, path)| (name.as_str(), grants::path_to_yaml(path))),
                ))
            })
            .reloadable(),
            Entry::new("allow_paths", &self.allow_paths, |paths| {
                Some(format!("[{}]", Vec::from_iter(paths.iter().map(grants::path_to_yaml)).join(", ")))
            })
            .reloadable(),
            Entry::new("allow_root", &self.allow_root, |allow| Some(grants::namespaces_to_yaml(allow)))
                .reloadable(),
            Entry::new("allow_users", &self.allow_users, |users| {
                let items = users
                    .iter()
                    .map(|it| grants::to_yaml("user", entry::scalar(&it.value).into(), &it.namespaces));
                Some(format!("[{}]", Vec::from_iter(items).join(", ")))
            })
            .reloadable(),
            Entry::new("default_user", &self.default_user, optional).reloadable(),
            Entry::new("drain_on_shutdown", &self.drain_on_shutdown, |timeout| {
                entry::optional(timeout.map(show_duration).as_deref())
            })
            .reloadable(),
            Entry::new("artifacts", &self.artifacts, artifacts_to_yaml),
            Entry::new("docker", &self.docker, |config| {
                let auth_file = config.auth_file.iter().map(|file| ("auth_file", entry::path(file)));
                let keep = ("keep_images", show_duration(config.keep_images));
                let socket = ("socket", entry::path(&config.socket));
                Some(entry::mapping([socket].into_iter().chain(auth_file).chain([keep])))
            }),
            Entry::new("registries", &self.registries, registries::to_yaml),
            Entry::new("registrator", &self.registrator, registrator::to_yaml),
            Entry::new("watch", &self.watch, |units| watch::to_yaml(units)),
            Entry::new("log_level", &self.log_level, plain).reloadable(),
            Entry::new("log_json", &self.log_json, |json| Some(json.to_string())),
        ];
        if self.token.value {
            entries.push(Entry::secret("token", &self.token.origin));
        }
        entries
    }
}

fn artifacts_to_yaml(limits: &client::artifacts::Limits) -> Option<String> {
    Some(entry::mapping([
        ("max_download", show_size(limits.max_download)),
        ("max_unpacked", show_size(limits.max_unpacked)),
        ("max_entries", limits.max_entries.to_string()),
        ("cache_size", show_size(limits.cache_size)),
    ]))
}

/// Formats the amounts as YAML. Returns `None` if neither is set.
fn amounts_to_yaml(amounts: &ResourceAmounts) -> Option<String> {
    let cpu = amounts.cpu.map(|cpu| ("cpu", show_cpu(cpu)));
    let memory = amounts.memory.map(|memory| ("memory", show_size(memory)));
    (cpu.is_some() || memory.is_some()).then(|| entry::mapping(cpu.into_iter().chain(memory)))
}
