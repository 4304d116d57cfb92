//! Why a session is over, in the words of the log.

use std::error::Error as _;
use std::time::Duration;

use proto::error::Error;

use super::dial::{DialError, Way};
use crate::runner::allocs::manager::GreetError;

/// Why a session ended, or never began.
#[derive(Debug, thiserror::Error)]
pub(super) enum Over {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("the server refused: {}", with_hint(.0))]
    Refused(Error),
    #[error("the connection broke: {}", with_hint(.0))]
    Broken(Error),
    #[error("another server leads: {0}")]
    Redirect(String),
    #[error(transparent)]
    Greet(#[from] GreetError),
    #[error("the server did not answer within {0:?}")]
    Silent(Duration),
    #[error("the server closed the session")]
    Closed,
    #[error("the server does not speak as agreed: {0}")]
    Protocol(&'static str),
    #[error("the agent is being stopped")]
    Stopped,
    #[error("the node has changed and registers anew")]
    Changed,
}

impl Over {
    /// What a server said, or that it could say nothing: only a status that was made on this side has a cause.
    pub(super) fn of(status: &tonic::Status) -> Self {
        let error = Error::from(status);
        if status.source().is_some() { Self::Broken(error) } else { Self::Refused(error) }
    }

    /// The same before a registration: to a port with TLS an agent without a key is noise, and hears nothing that helps.
    pub(super) fn at_opening(status: &tonic::Status, way: &Way) -> Self {
        let hint = "if the servers have a key file they speak TLS: give this agent the key with --key-file";
        match Self::of(status) {
            Self::Broken(error) if !way.is_member() => Self::Broken(error.hint(hint)),
            over => over,
        }
    }

    /// Returns it with its causes, each once: libraries repeat the one that they wrap.
    pub(super) fn explain(&self) -> String {
        let causes = std::iter::successors(self.source(), |&cause| cause.source());
        causes.map(ToString::to_string).fold(self.to_string(), |text, cause| {
            if text.ends_with(&cause) { text } else { format!("{text}: {cause}") }
        })
    }
}

/// A log has no place of its own for the next step.
fn with_hint(error: &Error) -> String {
    match error.hint.as_str() {
        "" => error.message.clone(),
        hint => format!("{}; {hint}", error.message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broken() -> tonic::Status {
        tonic::Status::from_error(Box::new(std::io::Error::other("reset by peer")))
    }

    #[test]
    fn a_server_that_died_has_refused_nothing() {
        assert_eq!(Over::of(&broken()).explain(), "the connection broke: reset by peer");
        let refusal = tonic::Status::permission_denied("no such token");
        assert_eq!(Over::of(&refusal).explain(), "the server refused: no such token");
    }

    #[test]
    fn who_has_no_key_and_gets_no_greeting_is_told_of_the_key() {
        let told = Over::at_opening(&broken(), &Way::default()).explain();
        assert!(told.ends_with("--key-file"), "{told}");
    }

    #[tokio::test]
    async fn every_cause_is_told_once() {
        let error = Way::default().dial("127.0.0.1:1").await.expect_err("nobody listens there");
        let told = Over::from(error).explain();
        assert!(told.contains("Connection refused"), "{told}");
        let causes: Vec<&str> = told.split(": ").collect();
        assert!(causes.windows(2).all(|pair| pair[0] != pair[1]), "{told}");
    }
}
