//! Checks whether a history of client operations is linearizable.
//!
//! This is the Wing and Gong algorithm with Lowe's memoization, as in Porcupine. Each remaining operation
//! that was invoked before the earliest remaining response is tried as the next one. Each pair of linearized
//! set and state is explored only once. An operation without a response may take effect at any time after its
//! invocation, or never.

use std::collections::HashSet;
use std::fmt::Debug;
use std::hash::Hash;

/// The sequential specification of an object.
pub trait Model {
    type State: Clone + Eq + Hash + Debug;
    type Request: Debug;
    type Response: Debug;

    /// Returns the initial state.
    fn initial_state() -> Self::State;

    /// Applies a request and returns the next state, or `None` if the model cannot produce `response`. A
    /// missing response matches any result.
    fn step(
        state: &Self::State,
        request: &Self::Request,
        response: Option<&Self::Response>,
    ) -> Option<Self::State>;
}

/// One client operation. All times come from the same clock, in any unit.
#[derive(Clone, Debug)]
pub struct Operation<A, R> {
    pub client: usize,
    pub invoked_at: u64,
    pub request: A,
    /// The response time and the response, or `None` if the outcome is unknown.
    pub response: Option<(u64, R)>,
}

/// Describes a history that is not linearizable.
#[derive(Debug)]
pub struct Violation {
    /// The length of the longest linearizable sequence that was found.
    pub linearized: usize,
    /// The first few operations that could not be added to that sequence.
    pub stuck: Vec<String>,
}

/// Searches for an order of the operations that is consistent with every response. The cost is exponential in
/// the number of concurrent operations, not in the length of the history.
///
/// # Errors
/// Returns a [`Violation`] if there is no such order.
pub fn check<M: Model>(history: &[Operation<M::Request, M::Response>]) -> Result<(), Violation> {
    let mut seen: HashSet<(Vec<u64>, M::State)> = HashSet::new();
    let mut deepest = (0, LinearizedSet::empty(history.len()));
    let mut open = vec![(LinearizedSet::empty(history.len()), M::initial_state())];
    while let Some((done, state)) = open.pop() {
        let is_pending = |number: &usize| !done.has(*number);
        let answered =
            (0..history.len()).filter(is_pending).filter_map(|number| history[number].response.as_ref());
        let Some(first) = answered.map(|(at, _)| *at).min() else { return Ok(()) };
        if done.count > deepest.0 {
            deepest = (done.count, done.clone());
        }
        for number in
            (0..history.len()).filter(is_pending).filter(|number| history[*number].invoked_at <= first)
        {
            let Operation { request, response, .. } = &history[number];
            let Some(next) = M::step(&state, request, response.as_ref().map(|(_, response)| response)) else {
                continue;
            };
            let done = done.with(number);
            if seen.insert((done.bits.clone(), next.clone())) {
                open.push((done, next));
            }
        }
    }
    let (linearized, done) = deepest;
    let stuck = history.iter().enumerate().filter(|(number, _)| !done.has(*number)).take(8);
    Err(Violation { linearized, stuck: stuck.map(|(_, operation)| format!("{operation:?}")).collect() })
}

/// A bit set of the operations that have been linearized.
#[derive(Clone, Debug)]
struct LinearizedSet {
    bits: Vec<u64>,
    count: usize,
}

impl LinearizedSet {
    fn empty(len: usize) -> Self {
        Self { bits: vec![0; len.div_ceil(64)], count: 0 }
    }

    fn has(&self, number: usize) -> bool {
        self.bits[number / 64] >> (number % 64) & 1 == 1
    }

    fn with(&self, number: usize) -> Self {
        let mut bits = self.bits.clone();
        bits[number / 64] |= 1 << (number % 64);
        Self { bits, count: self.count + 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::register::{Register, Request, Response};

    /// The invocation time, the request, and the response with its time.
    type Call = (u64, Request, Option<(u64, Response)>);

    fn history(calls: &[Call]) -> Vec<Operation<Request, Response>> {
        let to_operation = |(client, (invoked_at, request, response)): (usize, &Call)| Operation {
            client,
            invoked_at: *invoked_at,
            request: request.clone(),
            response: response.clone(),
        };
        calls.iter().enumerate().map(to_operation).collect()
    }

    fn put(value: u32) -> Request {
        Request::Put { value, expected: None }
    }

    fn is_linearizable(calls: &[Call]) -> bool {
        check::<Register>(&history(calls)).is_ok()
    }

    #[test]
    fn only_concurrent_read_may_miss_a_write() {
        let written = (0, put(7), Some((10, Response::Written(1))));
        for seen in [None, Some((1, 7))] {
            assert!(is_linearizable(&[written.clone(), (5, Request::Get, Some((6, Response::Read(seen))))]));
        }
        assert!(is_linearizable(&[
            written.clone(),
            (11, Request::Get, Some((12, Response::Read(Some((1, 7))))))
        ]));
        assert!(
            !is_linearizable(&[written, (11, Request::Get, Some((12, Response::Read(None))))]),
            "a stale read"
        );
    }

    #[test]
    fn old_value_cannot_be_read_after_new_value() {
        let written = (0, put(7), Some((100, Response::Written(1))));
        let new = (10, Request::Get, Some((20, Response::Read(Some((1, 7))))));
        let old = |at| (at, Request::Get, Some((at + 5, Response::Read(None))));
        assert!(is_linearizable(&[written.clone(), new.clone(), old(18)]), "the reads are concurrent");
        assert!(!is_linearizable(&[written, new, old(30)]));
    }

    #[test]
    fn unanswered_write_applies_after_invocation_or_never() {
        let lost = (10, put(7), None);
        let reads = |at, seen| (at, Request::Get, Some((at + 1, Response::Read(seen))));
        assert!(is_linearizable(&[lost.clone(), reads(20, None), reads(1000, Some((1, 7)))]));
        assert!(is_linearizable(&[lost.clone(), reads(1000, None)]));
        assert!(!is_linearizable(&[lost.clone(), reads(1, Some((1, 7)))]));
        assert!(
            !is_linearizable(&[lost, reads(20, Some((1, 7))), reads(30, None)]),
            "an applied write cannot be undone"
        );
    }

    #[test]
    fn detects_lost_and_duplicated_writes() {
        let first = (0, put(1), Some((1, Response::Written(1))));
        assert!(
            !is_linearizable(&[first.clone(), (2, put(2), Some((3, Response::Written(1))))]),
            "the first was lost"
        );
        assert!(
            !is_linearizable(&[first, (2, put(2), Some((3, Response::Written(3))))]),
            "the second was done twice"
        );
    }

    #[test]
    fn only_one_concurrent_compare_and_set_succeeds() {
        let first = (0, put(1), Some((1, Response::Written(1))));
        let try_to = |value, response| (2, Request::Put { value, expected: Some(1) }, Some((9, response)));
        assert!(is_linearizable(&[
            first.clone(),
            try_to(2, Response::Written(2)),
            try_to(3, Response::Conflict)
        ]));
        assert!(!is_linearizable(&[
            first.clone(),
            try_to(2, Response::Written(2)),
            try_to(3, Response::Written(2))
        ]));
        assert!(!is_linearizable(&[first, try_to(2, Response::Conflict)]), "there is no conflicting write");
    }

    #[test]
    fn checks_long_concurrent_history_quickly() {
        let mut all = Vec::new();
        for round in 0..150u32 {
            let at = u64::from(round) * 100;
            all.push((at, put(round), Some((at + 50, Response::Written(u64::from(round) + 1)))));
            for _ in 0..8 {
                all.push((
                    at + 1,
                    Request::Get,
                    Some((at + 60, Response::Read(Some((u64::from(round) + 1, round))))),
                ));
            }
        }
        assert!(is_linearizable(&all));
        let Some((_, _, Some((_, Response::Read(seen))))) = all.last_mut() else { panic!("a read") };
        *seen = Some((1, 0));
        assert!(!is_linearizable(&all));
    }
}
