//! Models a job as a versioned register. Each write increments the version by one.

use crate::linearizability::Model;

/// An operation on the register.
#[derive(Clone, Debug)]
pub enum Request {
    /// Writes a unique value if the current version matches `expected`.
    Put {
        value: u32,
        /// The required current version, or `None` for an unconditional write.
        expected: Option<u64>,
    },
    Get,
}

/// The result of an operation on the register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The write succeeded and created this version.
    Written(u64),
    /// The version did not match, and nothing was written.
    Conflict,
    /// The version and the value, or `None` if the job does not exist.
    Read(Option<(u64, u32)>),
}

/// The sequential model of the register.
#[derive(Debug)]
pub struct Register;

impl Model for Register {
    type State = Option<(u64, u32)>;
    type Request = Request;
    type Response = Response;

    fn initial_state() -> Self::State {
        None
    }

    fn step(state: &Self::State, request: &Request, response: Option<&Response>) -> Option<Self::State> {
        let version = state.map_or(0, |(version, _)| version);
        let (next, result) = match request {
            Request::Get => (*state, Response::Read(*state)),
            Request::Put { expected: Some(expected), .. } if *expected != version => {
                (*state, Response::Conflict)
            }
            Request::Put { value, .. } => (Some((version + 1, *value)), Response::Written(version + 1)),
        };
        response.is_none_or(|response| *response == result).then_some(next)
    }
}
