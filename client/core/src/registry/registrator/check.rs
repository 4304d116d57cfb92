//! Builds the Consul check that Registrator would register for a service (see its `consul/consul.go`).

use std::collections::BTreeMap;

/// What Consul asks by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// What is asked.
    pub probe: Probe,
    /// How often; none: it is told, and does not ask.
    pub interval: Option<String>,
    /// How long an answer may take; none: as long as Consul thinks right.
    pub timeout: Option<String>,
    /// What holds until the first answer; none: critical.
    pub status: Option<String>,
    /// After how long without a good answer the service goes; none: never.
    pub gone_after: Option<String>,
}

/// What is asked of a service. Consul is the one that understands it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// An address of HTTP, or HTTPS.
    Http {
        /// With its path.
        url: String,
        /// `GET` unless it says something.
        method: Option<String>,
    },
    /// Whether somebody listens there.
    Tcp(String),
    /// The health service of gRPC.
    Grpc {
        /// `host:port`.
        address: String,
        /// Whether it speaks TLS.
        tls: bool,
        /// Whether anybody's certificate will do.
        unverified: bool,
    },
    /// A command where Consul runs.
    Command(Vec<String>),
    /// Somebody tells Consul, at least so often.
    Ttl(String),
}

/// What a check is about.
#[derive(Clone, Copy, Debug)]
pub(super) struct Subject<'a> {
    /// Where the service is.
    pub address: &'a str,
    /// At which port.
    pub port: u16,
    /// The engine's id of its container.
    pub container: &'a str,
    /// Its port there.
    pub inside: u16,
}

/// Reads what names that begin with `SERVICE_CHECK_` ask for; none: nothing.
pub(super) fn check(attributes: &BTreeMap<String, String>, of: Subject<'_>) -> Option<Check> {
    let said = |key: &str| attributes.get(key).filter(|text| !text.is_empty()).cloned();
    let host = if of.address.contains(':') { format!("[{}]", of.address) } else { of.address.to_owned() };
    let place = format!("{host}:{}", of.port);
    let probe = if let Some(path) = said("check_http") {
        Probe::Http { url: format!("http://{place}{path}"), method: said("check_http_method") }
    } else if let Some(path) = said("check_https") {
        Probe::Http { url: format!("https://{place}{path}"), method: said("check_https_method") }
    } else if let Some(command) = said("check_cmd") {
        let container = of.container.get(..12).unwrap_or(of.container);
        Probe::Command(vec!["check-cmd".into(), container.into(), of.inside.to_string(), command])
    } else if let Some(script) = said("check_script") {
        let script = script.replace("$SERVICE_IP", of.address);
        Probe::Command(vec![script.replace("$SERVICE_PORT", &of.port.to_string())])
    } else if let Some(ttl) = said("check_ttl") {
        Probe::Ttl(ttl)
    } else if said("check_tcp").is_some() {
        Probe::Tcp(place)
    } else {
        said("check_grpc")?;
        let tls = said("check_grpc_use_tls").is_some();
        Probe::Grpc { address: place, tls, unverified: tls && said("check_tls_skip_verify").is_some() }
    };
    let is_told = matches!(probe, Probe::Ttl(_));
    let is_local = matches!(probe, Probe::Command(_));
    Some(Check {
        probe,
        interval: (!is_told).then(|| said("check_interval").unwrap_or_else(|| "10s".into())),
        timeout: said("check_timeout").filter(|_| !is_told && !is_local),
        status: said("check_initial_status"),
        gone_after: said("check_deregister_after"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(attributes: &[(&str, &str)]) -> Option<Check> {
        let attributes = attributes.iter().map(|(key, text)| ((*key).to_owned(), (*text).to_owned()));
        let of = Subject { address: "10.0.0.7", port: 8000, container: "9124853ff0d1a2b3", inside: 80 };
        check(&attributes.collect(), of)
    }

    #[test]
    fn the_first_kind_that_is_named_is_asked() {
        assert_eq!(read(&[("check_interval", "15s"), ("region", "us2")]), None);
        let url = "http://10.0.0.7:8000/health".to_owned();
        let expected = Check {
            probe: Probe::Http { url, method: None },
            interval: Some("15s".into()),
            timeout: Some("1s".into()),
            status: Some("passing".into()),
            gone_after: Some("10m".into()),
        };
        let said = [
            ("check_http", "/health"),
            ("check_tcp", "true"),
            ("check_interval", "15s"),
            ("check_timeout", "1s"),
            ("check_initial_status", "passing"),
            ("check_deregister_after", "10m"),
        ];
        assert_eq!(read(&said), Some(expected));
    }

    #[test]
    fn each_kind_is_asked_as_it_was() {
        let probe = |said: &[(&str, &str)]| read(said).map(|check| (check.probe, check.interval));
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
        assert_eq!(probe(&grpc), Some((Probe::Grpc { address, tls: true, unverified: true }, usual())));
    }
}
