//! Fetches task logs from the agents that are connected to this server.

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use proto::error::{Error, Kind};
use proto::time::Timestamp;
use proto::wire::v1::LogsUp;
use tokio_stream::wrappers::ReceiverStream;

use super::{LineStream, Lines, LogRange, LogSources, SourceRequest, Streams};
use crate::sessions::{Hub, LogsSpec};

impl LogSources for Hub {
    fn open(&self, request: SourceRequest) -> BoxFuture<'static, Result<LineStream, Error>> {
        let hub = self.clone();
        async move {
            let SourceRequest { node, alloc, task, streams, follow, range, since, requester } = request;
            let LogRange { tail, last } = range;
            let (both, stderr) = (streams == Streams::Both, streams == Streams::Stderr);
            let spec = LogsSpec { alloc, task, both, stderr, follow, tail, last, since, requester };
            let messages = ReceiverStream::new(hub.open_logs(node, spec).await?);
            Ok(messages.flat_map(|message| stream::iter(lines(message))).boxed())
        }
        .boxed()
    }
}

/// Splits a message from an agent into its segments, followed by its error if it has one.
fn lines(message: LogsUp) -> Vec<Result<Lines, Error>> {
    let LogsUp { mut data, error, lines, gone, .. } = message;
    let mut found = Vec::with_capacity(lines.len() + 1);
    for part in lines {
        let count = usize::try_from(part.bytes).map_or(data.len(), |count| count.min(data.len()));
        let (bytes, time) = (data.split_to(count), part.at_ms.map(Timestamp));
        found.push(Ok(Lines { stderr: part.stderr, time, data: bytes }));
    }
    if !error.is_empty() {
        let kind = if gone { Kind::NotFound } else { Kind::Unavailable };
        found.push(Err(Error::new(kind, error)));
    }
    found
}

#[cfg(test)]
mod tests {
    use proto::wire::v1::LogLines;

    use super::*;

    #[test]
    fn message_is_split_by_stream_and_time() {
        let parts = vec![
            LogLines { bytes: 4, stderr: false, at_ms: Some(10) },
            LogLines { bytes: 4, stderr: true, at_ms: None },
        ];
        let message = LogsUp { data: "out\nerr\n".into(), lines: parts, ..LogsUp::default() };
        let expected = [
            Ok(Lines { stderr: false, time: Some(Timestamp(10)), data: "out\n".into() }),
            Ok(Lines { stderr: true, time: None, data: "err\n".into() }),
        ];
        assert_eq!(lines(message), expected);
        let many = vec![LogLines { bytes: u64::MAX, ..LogLines::default() }];
        let wrong = LogsUp { data: "a\n".into(), lines: many, ..LogsUp::default() };
        assert_eq!(lines(wrong).len(), 1, "the length is clamped to the available data");
    }

    #[test]
    fn deleted_output_is_distinguished_from_unavailable_output() {
        let kind = |gone| {
            let message = LogsUp { error: "x".into(), gone, ..LogsUp::default() };
            lines(message).pop().and_then(Result::err).map(|error| error.kind)
        };
        assert_eq!((kind(true), kind(false)), (Some(Kind::NotFound), Some(Kind::Unavailable)));
    }
}
