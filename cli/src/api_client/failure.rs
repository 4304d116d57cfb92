//! Classifies failed requests, and turns them into errors for the user.

use std::error::Error as _;
use std::path::Path;

use proto::error::{Error, Kind, io_message};
use tonic::Status;

use crate::address::Address;
use crate::config::contexts;

pub(super) enum CallError {
    /// The connection failed, so the request was not sent.
    Unreachable(String),
    /// The connection broke or timed out before a response arrived, so the outcome is unknown.
    Broken(String),
    /// The server is temporarily unable to handle the request, for example because there is no leader.
    Transient(Error),
    /// The server rejected the request, and a retry would not help.
    Permanent(Error),
}

impl CallError {
    pub(super) const fn may_be_applied(&self) -> bool {
        match self {
            Self::Unreachable(_) => false,
            Self::Broken(_) => true,
            Self::Transient(error) | Self::Permanent(error) => error.outcome_unknown,
        }
    }
}

/// Builds the error of a write that may have been applied, from the error of its last attempt.
pub(super) fn unknown_outcome(last: Error) -> Error {
    // The request has reached a server, so advice about its address does not apply.
    let advice = Some(last.hint).filter(|hint| !hint.is_empty() && !hint.contains("--addr"));
    let cause = [last.message].into_iter().chain(last.details).chain(advice);
    Error::unavailable("the outcome is unknown: the request was sent, but no server confirmed it")
        .details(cause.collect())
        .hint("the change may still take effect; check `minijob status` or `minijob audit` before you repeat it")
        .with_unknown_outcome()
}

/// Distinguishes a server's error response from a broken connection. Only a local transport error has a
/// source.
pub(super) fn classify(status: &Status) -> CallError {
    if status.source().is_some() {
        return CallError::Broken(root_cause(status));
    }
    let error = Error::from(status);
    if is_transient(&error) { CallError::Transient(error) } else { CallError::Permanent(error) }
}

/// Returns whether no server or no leader was available, so that a later attempt may succeed.
pub const fn is_transient(error: &Error) -> bool {
    matches!(error.kind, Kind::Unavailable | Kind::NotLeader)
}

/// Converts the status that ended a stream into an error. A broken connection always maps to
/// [`Kind::Unavailable`].
#[must_use]
pub fn stream_error(status: &Status) -> Error {
    match classify(status) {
        CallError::Permanent(error) | CallError::Transient(error) => {
            Error { outcome_unknown: false, ..error }
        }
        CallError::Unreachable(reason) | CallError::Broken(reason) => {
            Error::unavailable(format!("lost the connection to the server: {reason}"))
        }
    }
}

/// Returns the innermost cause as a short lower-case phrase, such as `connection refused`.
pub(super) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let words = io_message(proto::error::root_cause(error));
    match words.chars().next() {
        Some(first) => first.to_lowercase().to_string() + &words[first.len_utf8()..],
        None => "no reason given".to_owned(),
    }
}

/// The failures of one pass over all servers.
#[derive(Default)]
pub(super) struct Round {
    /// Whether any server accepted a connection.
    pub(super) reached: bool,
    /// Whether a connection broke before the response arrived.
    pub(super) broken: bool,
    /// Whether a plaintext connection broke, which is typical of a server that requires TLS.
    broken_plaintext: bool,
    server_error: Option<Error>,
    failures: Vec<String>,
}

impl Round {
    pub(super) fn record_failure(&mut self, address: &Address, failure: CallError) {
        let reason = match failure {
            CallError::Unreachable(reason) => reason,
            CallError::Broken(reason) => {
                (self.reached, self.broken) = (true, true);
                self.broken_plaintext |= !address.is_secure() && !reason.contains("timed out");
                format!("connection closed without a response ({reason})")
            }
            CallError::Transient(error) | CallError::Permanent(error) => {
                self.reached = true;
                let reason = error.message.clone();
                self.server_error = Some(error);
                reason
            }
        };
        self.failures.push(format!("{}: {reason}", address.url()));
    }

    pub(super) fn into_error(self, context: Option<&str>) -> Error {
        let several = self.failures.len() > 1;
        if let Some(error) = self.server_error {
            return if several { error.details(self.failures) } else { error };
        }
        let of = context.map_or_else(String::new, |context| format!(" of context `{context}`"));
        let hint = match context {
            _ if self.broken_plaintext => {
                "the server may require TLS: set --ca-file or MINIJOB_CA_FILE to a copy of ca.pem from any server"
            }
            None if Path::new(crate::config::SYSTEM_DIR).join("agent.yml").exists() => {
                "on a server, run the command with sudo and check `systemctl status minijob-server`; elsewhere, set the \
                 server address with --addr or MINIJOB_ADDR"
            }
            None => {
                "start a local cluster with `minijob dev`, or set the server address with --addr or MINIJOB_ADDR"
            }
            Some(_) => &format!(
                "the address is set in {}; list the contexts with `minijob context list` and select one with --context",
                contexts::display_path()
            ),
        };
        let error = if several {
            let message = format!("none of {} servers{of} can be reached", self.failures.len());
            Error::unavailable(message).details(self.failures)
        } else {
            let message = format!("no server{of} can be reached at {}", self.failures.concat());
            Error::unavailable(message)
        };
        error.hint(hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_cause_is_a_short_phrase() {
        let error = std::io::Error::from(nix::errno::Errno::ECONNREFUSED);
        assert_eq!(root_cause(&error), "connection refused");
    }

    #[test]
    fn error_lists_each_unreachable_server() {
        let address = |text| Address::parse_list(text).expect("an address").remove(0);
        let mut round = Round::default();
        round.record_failure(&address("http://h:1"), CallError::Unreachable("connection refused".into()));
        assert!(!round.reached);
        let error = round.into_error(None);
        assert_eq!(error.message, "no server can be reached at http://h:1: connection refused");
        assert!(error.hint.contains("minijob dev"), "{}", error.hint);

        let mut round = Round::default();
        round.record_failure(&address("http://h:1"), CallError::Unreachable("connection refused".into()));
        let error = round.into_error(Some("prod"));
        assert_eq!(
            error.message,
            "no server of context `prod` can be reached at http://h:1: connection refused"
        );
        assert!(error.hint.contains("contexts.yml") && !error.hint.contains("minijob dev"), "{}", error.hint);

        let mut round = Round::default();
        round.record_failure(&address("http://h:1"), CallError::Unreachable("connection refused".into()));
        round.record_failure(&address("http://h:2"), CallError::Transient(Error::unavailable("no leader")));
        assert!(round.reached, "a response from any server allows another pass");
        let error = round.into_error(None);
        assert_eq!(error.message, "no leader");
        assert_eq!(error.details, ["http://h:1: connection refused", "http://h:2: no leader"]);
    }

    #[test]
    fn broken_plaintext_connection_hints_at_tls() {
        let hint = |address: &str| {
            let mut round = Round::default();
            let address = Address::parse_list(address).expect("an address").remove(0);
            round.record_failure(&address, CallError::Broken("frame with invalid size".into()));
            round.into_error(None).hint
        };
        assert!(hint("http://h:1").contains("--ca-file"), "{}", hint("http://h:1"));
        assert!(!hint("https://h:1").contains("--ca-file"), "{}", hint("https://h:1"));
    }

    #[test]
    fn server_error_is_permanent_but_broken_connection_is_not() {
        let error: Status = Error::not_found("no job `a`").into();
        assert!(matches!(classify(&error), CallError::Permanent(error) if error.kind == Kind::NotFound));
        let broken = Status::from_error(Box::new(std::io::Error::from(std::io::ErrorKind::ConnectionReset)));
        assert!(matches!(classify(&broken), CallError::Broken(_)));
        assert_eq!(stream_error(&broken).kind, Kind::Unavailable);
    }
}
