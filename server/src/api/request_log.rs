//! The span and the log lines of a client's request.
//!
//! They name the route instead of the URI, and never contain a header or the body, since all of these can hold a token
//! or a secret.

use std::time::Instant;

use axum::extract::Request;
use axum::response::Response;
use http::HeaderValue;
use proto::api::grpc::REQUEST_ID;
use proto::error::{Error, Kind};
use proto::ids::random_request_id;
use tracing::{Level, Span};

use super::handlers::parse_request_id;

pub(super) struct RequestLog {
    pub(super) span: Span,
    id: Option<HeaderValue>,
    started_at: Instant,
}

impl RequestLog {
    /// Gives the request an ID unless it has one. The ID is in a header, so the leader logs a forwarded request
    /// under the same ID.
    pub(super) fn start(request: &mut Request, route: &str) -> Self {
        let given = request.headers().get(REQUEST_ID).map(|value| value.to_str().unwrap_or_default());
        let request_id = parse_request_id(given).unwrap_or_else(|_| random_request_id());
        let id = HeaderValue::try_from(request_id.to_string()).ok();
        if let Some(id) = &id {
            // An invalid ID stays in place, so that the handler refuses it.
            request.headers_mut().entry(REQUEST_ID).or_insert_with(|| id.clone());
        }

        let span = tracing::error_span!("request", %request_id);
        span.in_scope(|| tracing::debug!(method = %request.method(), route, "request received"));
        Self { span, id, started_at: Instant::now() }
    }

    /// Logs the outcome, and returns the ID to the client. The body of a stream may continue afterward.
    pub(super) fn finish(self, response: &mut Response) {
        if tracing::enabled!(Level::DEBUG) {
            self.span.in_scope(|| self.log_outcome(response));
        }
        if let Some(id) = self.id {
            response.headers_mut().insert(REQUEST_ID, id);
        }
    }

    fn log_outcome(&self, response: &Response) {
        let elapsed = self.started_at.elapsed();
        let Some(error) = error_of(response) else {
            let status = response.status().as_u16();
            let grpc_status = response.headers().get(tonic::Status::GRPC_STATUS);
            let grpc_status = grpc_status.and_then(|value| value.to_str().ok());
            tracing::debug!(status, grpc_status, ?elapsed, "request answered");
            return;
        };

        // The messages of these kinds quote the client's input, which may be a misplaced secret.
        let quotes_input = matches!(error.kind, Kind::Invalid | Kind::NotFound);
        let message = if quotes_input { None } else { Some(error.message.as_str()) };
        tracing::debug!(kind = error.kind.as_str(), error = message, ?elapsed, "request failed");
    }
}

/// Returns the error with which this server has answered. A response from the leader has none.
pub(super) fn error_of(response: &Response) -> Option<Error> {
    let status = response.extensions().get::<tonic::Status>();
    status.map(Error::from).or_else(|| response.extensions().get().cloned())
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[test]
    fn forwarded_request_keeps_its_id() {
        let mut request = Request::new(Body::empty());
        let on_follower = RequestLog::start(&mut request, "/v1/jobs");
        let on_leader = RequestLog::start(&mut request, "/v1/jobs");
        assert!(on_follower.id.is_some());
        assert_eq!(on_follower.id, on_leader.id);

        let mut response = Response::new(Body::empty());
        on_follower.finish(&mut response);
        assert_eq!(response.headers().get(REQUEST_ID), on_leader.id.as_ref());
    }
}
