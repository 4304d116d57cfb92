//! Classifies failed image pulls as transient or permanent.

use std::time::Duration;

use bollard::errors::Error;
use proto::model::ImageName;

/// Why a pull came to nothing, in the words of whoever refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    /// The same pull must fail again: there is no such image, or not for us.
    #[error("{0}")]
    Final(String),
    /// The network, or a registry in trouble.
    #[error("{0}")]
    Passing(String),
    /// The engine does not answer.
    #[error("{0}")]
    Away(String),
}

/// What passes, whatever else is said with it.
const PASSING: [&str; 10] = [
    "toomanyrequests",
    "no such host",
    "connection refused",
    "connection reset",
    "timeout",
    "deadline exceeded",
    "unreachable",
    "temporary failure",
    "EOF",
    "no space left",
];

/// What registries, and engines about them, say when asking again does not help.
const FINAL: [&str; 10] = [
    "not found",
    "manifest unknown",
    "name unknown",
    "no matching manifest",
    "denied",
    "unauthorized",
    "no basic auth credentials",
    "invalid",
    "unknown authority",
    "server gave HTTP response to HTTPS client",
];

impl ImageError {
    /// What an engine answered; `status` is that of HTTP, where the answer was one.
    pub(super) fn said(status: Option<u16>, words: &str) -> Self {
        let has = |signs: &[&str]| signs.iter().any(|sign| words.contains(sign));
        let is_final = !has(&PASSING) && (matches!(status, Some(400..=499)) || has(&FINAL));
        if is_final { Self::Final(words.to_owned()) } else { Self::Passing(words.to_owned()) }
    }

    /// Nothing has moved for so long.
    pub fn stalled(after: Duration) -> Self {
        Self::Passing(format!("nothing has come for {}", proto::units::show_duration(after)))
    }

    /// Names the image, and why there were no credentials if that was so.
    pub(super) fn of(self, name: &ImageName, trouble: Option<&str>) -> Self {
        let whole = |words: String| {
            let trouble = trouble.map(|trouble| format!(" ({trouble})")).unwrap_or_default();
            let tag = name.tag.as_ref().map(|tag| format!(":{tag}")).unwrap_or_default();
            let digest = name.digest.as_ref().map(|digest| format!("@{digest}")).unwrap_or_default();
            format!("cannot pull {}{tag}{digest}: {words}{trouble}", name.familiar())
        };
        match self {
            Self::Final(words) => Self::Final(whole(words)),
            Self::Passing(words) => Self::Passing(whole(words)),
            Self::Away(words) => Self::Away(words),
        }
    }
}

impl From<Error> for ImageError {
    fn from(error: Error) -> Self {
        match error {
            Error::DockerResponseServerError { status_code, message } => {
                Self::said(Some(status_code), &message)
            }
            Error::DockerStreamError { error } => Self::said(None, &error),
            error => {
                let mut cause: &dyn std::error::Error = &error;
                while let Some(deeper) = cause.source() {
                    cause = deeper;
                }
                Self::Away(cause.to_string())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_registry_refuses_is_final_and_what_the_network_does_is_not() {
        for (status, words) in [
            (404, "manifest for nginx:0 not found: manifest unknown: manifest unknown"),
            (
                404,
                "pull access denied for x, repository does not exist or may require 'docker login': denied",
            ),
            (500, "Head \"http://127.0.0.1:5000/v2/app/manifests/1\": no basic auth credentials"),
            (500, "Get \"https://r.local/v2/\": unauthorized: authentication required"),
            (500, "no matching manifest for linux/arm64/v8 in the manifest list entries"),
            (500, "Get \"https://r.local/v2/\": x509: certificate signed by unknown authority"),
        ] {
            assert!(matches!(ImageError::said(Some(status), words), ImageError::Final(_)), "{words}");
        }
        for (status, words) in [
            (500, "Get \"http://127.0.0.1:1/v2/\": dial tcp 127.0.0.1:1: connect: connection refused"),
            (500, "Get \"https://r.local/v2/\": dial tcp: lookup r.local: no such host"),
            (429, "toomanyrequests: You have reached your pull rate limit."),
            (500, "received unexpected HTTP status: 503 Service Unavailable"),
            (500, "write /var/lib/docker/tmp/GetImageBlob1: no space left on device"),
        ] {
            assert!(matches!(ImageError::said(Some(status), words), ImageError::Passing(_)), "{words}");
        }
    }

    #[test]
    fn a_refusal_names_the_image_and_what_was_wrong_with_the_credentials() {
        let name = ImageName::parse("nginx:1").expect("a name");
        let refusal = ImageError::Final("denied".into()).of(&name, Some("docker-credential-x: not there"));
        assert_eq!(refusal.to_string(), "cannot pull nginx:1: denied (docker-credential-x: not there)");
    }
}
