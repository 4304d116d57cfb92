//! The types of setting values, and their text forms.

use core::net::Ipv6Addr;
use std::fmt;
use std::time::Duration;

use ipnet::Ipv4Net;
use proto::encoding::millis;
use proto::units::show_duration;
use serde::{Deserialize, Serialize};

use super::Strategy;
use crate::state::networking::addresses::{RANGE_RULE, is_valid_range};

/// The text for an empty URL.
const NO_URL: &str = "none";
/// Maximum length of a host name (RFC 1035).
const HOST_BYTES_MAX: usize = 253;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingValue {
    /// A duration with millisecond precision.
    Time(#[serde(with = "millis")] Duration),
    Count(u64),
    Switch(bool),
    Strategy(Strategy),
    /// A result of [`SettingValue::parse_url`], or an empty string.
    Url(String),
    Network(Ipv4Net),
}

/// The inclusive range of valid values for one setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingRange {
    Time(Duration, Duration),
    Count(u64, u64),
    Switch,
    Strategy,
    Url,
    Network,
}

impl SettingRange {
    pub(super) fn contains(self, value: &SettingValue) -> bool {
        match (self, value) {
            (Self::Time(min, max), SettingValue::Time(time)) => (min..=max).contains(time),
            (Self::Count(min, max), SettingValue::Count(count)) => (min..=max).contains(count),
            (Self::Switch, SettingValue::Switch(_)) | (Self::Strategy, SettingValue::Strategy(_)) => true,
            (Self::Url, SettingValue::Url(url)) => {
                url.is_empty() || SettingValue::parse_url(url).as_ref() == Ok(value)
            }
            (Self::Network, SettingValue::Network(range)) => is_valid_range(*range),
            _ => false,
        }
    }
}

impl SettingValue {
    /// Parses `none`, or a URL without a path, and converts it to the form of [`super::Settings::public_url`].
    ///
    /// # Errors
    /// Returns the reason, which does not repeat the text because it may contain a password.
    pub fn parse_url(text: &str) -> Result<Self, &'static str> {
        if text == NO_URL {
            return Ok(Self::Url(String::new()));
        }
        let text = text.strip_suffix('/').unwrap_or(text).to_ascii_lowercase();
        let (scheme, authority, default_port) = match text.split_once("://") {
            Some(("http", authority)) => ("http", authority, 80),
            Some(("https", authority)) => ("https", authority, 443),
            _ => return Err("the URL must start with http:// or https://"),
        };
        if authority.contains('@') {
            return Err("the URL cannot have a user name or a password, because notifications show it");
        }
        if authority.contains(['/', '?', '#']) {
            return Err("the URL cannot have a path or a query, because the web UI is always at /ui");
        }
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (host, port.parse::<u16>().ok().filter(|port| *port != 0)),
            None => (authority, Some(default_port)),
        };
        let is_name = (1..=HOST_BYTES_MAX).contains(&host.len())
            && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
        let ipv6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')?.parse::<Ipv6Addr>().ok());
        let host = match ipv6 {
            Some(address) => format!("[{address}]"),
            None if is_name => host.to_owned(),
            None => return Err("the URL's host is neither an ASCII host name nor an IP address"),
        };
        match port {
            Some(port) if port == default_port => Ok(Self::Url(format!("{scheme}://{host}"))),
            Some(port) => Ok(Self::Url(format!("{scheme}://{host}:{port}"))),
            None => Err("the URL's port must be a number from 1 to 65535"),
        }
    }
}

impl fmt::Display for SettingRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Time(min, max) => write!(f, "{} to {}", show_duration(*min), show_duration(*max)),
            Self::Count(min, max) => write!(f, "{min} to {max}"),
            Self::Switch => f.write_str("true or false"),
            Self::Strategy => f.write_str("spread or pack"),
            Self::Url => f.write_str("http://HOST[:PORT] or https://HOST[:PORT]"),
            Self::Network => f.write_str(RANGE_RULE),
        }
    }
}

impl fmt::Display for SettingValue {
    /// Formats the value in the syntax that `set` accepts.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Time(time) => f.write_str(&show_duration(*time)),
            Self::Count(count) => write!(f, "{count}"),
            Self::Switch(on) => write!(f, "{on}"),
            Self::Strategy(strategy) => f.write_str(strategy.name()),
            Self::Url(url) => f.write_str(if url.is_empty() { NO_URL } else { url }),
            Self::Network(range) => write!(f, "{range}"),
        }
    }
}
