//! Builds the Consul check that Registrator would register for a service (see its `consul/consul.go`).

use std::collections::BTreeMap;

use crate::registry::key::endpoint;

/// A health check that Consul runs itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    pub probe: Probe,
    /// The time between checks. `None` for a TTL check.
    pub interval: Option<String>,
    /// The check timeout. `None` uses Consul's default.
    pub timeout: Option<String>,
    /// The status before the first result. `None` means critical.
    pub status: Option<String>,
    /// Deregisters the service after it has been critical for this long. `None` means never.
    pub deregister_after: Option<String>,
}

/// The type of a Consul check. The values are passed to Consul unvalidated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// An HTTP or HTTPS request to the full URL. The method defaults to `GET`.
    Http { url: String, method: Option<String> },
    /// A TCP connection to this address.
    Tcp(String),
    /// A request to the standard gRPC health service at `host:port`. `skip_verify` accepts any server certificate.
    Grpc { address: String, tls: bool, skip_verify: bool },
    /// A command that runs on the Consul agent's host.
    Command(Vec<String>),
    /// A TTL check, which an external process must update at least this often.
    Ttl(String),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Target<'a> {
    pub address: &'a str,
    pub port: u16,
    /// The Docker container ID.
    pub container: &'a str,
    pub container_port: u16,
}

/// Builds a check from the `SERVICE_CHECK_*` settings. Returns `None` if they define no check.
pub(super) fn check(attributes: &BTreeMap<String, String>, target: Target<'_>) -> Option<Check> {
    let get = |key: &str| attributes.get(key).filter(|text| !text.is_empty()).cloned();
    let endpoint = endpoint(target.address, target.port);
    let probe = if let Some(path) = get("check_http") {
        Probe::Http { url: format!("http://{endpoint}{path}"), method: get("check_http_method") }
    } else if let Some(path) = get("check_https") {
        Probe::Http { url: format!("https://{endpoint}{path}"), method: get("check_https_method") }
    } else if let Some(command) = get("check_cmd") {
        let container = target.container.get(..12).unwrap_or(target.container);
        Probe::Command(vec!["check-cmd".into(), container.into(), target.container_port.to_string(), command])
    } else if let Some(script) = get("check_script") {
        let script = script.replace("$SERVICE_IP", target.address);
        Probe::Command(vec![script.replace("$SERVICE_PORT", &target.port.to_string())])
    } else if let Some(ttl) = get("check_ttl") {
        Probe::Ttl(ttl)
    } else if get("check_tcp").is_some() {
        Probe::Tcp(endpoint)
    } else {
        get("check_grpc")?;
        let tls = get("check_grpc_use_tls").is_some();
        Probe::Grpc { address: endpoint, tls, skip_verify: tls && get("check_tls_skip_verify").is_some() }
    };
    let is_ttl = matches!(probe, Probe::Ttl(_));
    let is_command = matches!(probe, Probe::Command(_));
    Some(Check {
        probe,
        interval: (!is_ttl).then(|| get("check_interval").unwrap_or_else(|| "10s".into())),
        timeout: get("check_timeout").filter(|_| !is_ttl && !is_command),
        status: get("check_initial_status"),
        deregister_after: get("check_deregister_after"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(attributes: &[(&str, &str)]) -> Option<Check> {
        let attributes = attributes.iter().map(|(key, text)| ((*key).to_owned(), (*text).to_owned()));
        let target =
            Target { address: "10.0.0.7", port: 8000, container: "9124853ff0d1a2b3", container_port: 80 };
        check(&attributes.collect(), target)
    }

    #[test]
    fn first_configured_check_type_wins() {
        assert_eq!(read(&[("check_interval", "15s"), ("region", "us2")]), None);
        let url = "http://10.0.0.7:8000/health".to_owned();
        let expected = Check {
            probe: Probe::Http { url, method: None },
            interval: Some("15s".into()),
            timeout: Some("1s".into()),
            status: Some("passing".into()),
            deregister_after: Some("10m".into()),
        };
        let attributes = [
            ("check_http", "/health"),
            ("check_tcp", "true"),
            ("check_interval", "15s"),
            ("check_timeout", "1s"),
            ("check_initial_status", "passing"),
            ("check_deregister_after", "10m"),
        ];
        assert_eq!(read(&attributes), Some(expected));
    }

    #[test]
    fn every_check_type_matches_registrator() {
        let probe = |attributes: &[(&str, &str)]| read(attributes).map(|check| (check.probe, check.interval));
        let command = |words: &[&str]| Probe::Command(words.iter().map(|word| (*word).to_owned()).collect());
        let usual = || Some("10s".to_owned());
        assert_eq!(probe(&[("check_tcp", "true")]), Some((Probe::Tcp("10.0.0.7:8000".into()), usual())));
        assert_eq!(probe(&[("check_ttl", "30s")]), Some((Probe::Ttl("30s".into()), None)));
        assert_eq!(
            probe(&[("check_cmd", "/ok")]),
            Some((command(&["check-cmd", "9124853ff0d1", "80", "/ok"]), usual()))
        );
        let script = [("check_script", "nc $SERVICE_IP $SERVICE_PORT")];
        assert_eq!(probe(&script), Some((command(&["nc 10.0.0.7 8000"]), usual())));
        let grpc = [("check_grpc", "true"), ("check_grpc_use_tls", "true"), ("check_tls_skip_verify", "1")];
        let address = "10.0.0.7:8000".to_owned();
        assert_eq!(probe(&grpc), Some((Probe::Grpc { address, tls: true, skip_verify: true }, usual())));
    }
}
