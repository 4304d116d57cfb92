//! Reassembles chunks into whole lines, so that lines of different tasks do not interleave.

use bytes::BytesMut;
use proto::time::Timestamp;

use super::Lines;

/// Maximum bytes of an incomplete line that are buffered.
const LOG_LINE_BYTES: usize = 64 << 10;

/// Buffers the incomplete lines of a source.
#[derive(Debug, Default)]
pub(super) struct LineBuffer {
    /// The incomplete line and its start time, for standard output and standard error.
    partial: [(BytesMut, Option<Timestamp>); 2],
}

impl LineBuffer {
    /// Adds output and returns any complete lines. A line longer than `LOG_LINE_BYTES` is returned
    /// incomplete.
    pub(super) fn push(&mut self, piece: Lines) -> Option<Lines> {
        let (partial, started_at) = &mut self.partial[usize::from(piece.stderr)];
        if partial.is_empty() {
            if piece.data.ends_with(b"\n") {
                return Some(piece);
            }
            *started_at = piece.time;
        }
        partial.extend_from_slice(&piece.data);
        let buffer = partial.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let mut lines = partial.split_to(buffer);
        if partial.len() > LOG_LINE_BYTES {
            lines.unsplit(partial.split());
        }
        let complete = Lines { stderr: piece.stderr, time: *started_at, data: lines.freeze() };
        if buffer > 0 {
            *started_at = piece.time;
        }
        (!complete.data.is_empty()).then_some(complete)
    }

    /// Returns the remaining incomplete lines when the source ends.
    pub(super) fn finish(&mut self) -> impl Iterator<Item = Lines> {
        let rest = self.partial.iter_mut().zip([false, true]);
        let rest = rest.map(|((partial, time), stderr)| Lines {
            stderr,
            time: *time,
            data: partial.split().freeze(),
        });
        rest.filter(|lines| !lines.data.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(stderr: bool, time: u64, data: &[u8]) -> Lines {
        Lines { stderr, time: Some(Timestamp(time)), data: data.to_vec().into() }
    }

    #[test]
    fn reassembles_whole_lines_per_stream() {
        let mut buffer = LineBuffer::default();
        assert_eq!(buffer.push(lines(false, 1, b"one\ntw")), Some(lines(false, 1, b"one\n")));
        assert_eq!(buffer.push(lines(false, 2, b"")), None);
        assert_eq!(buffer.push(lines(true, 2, b"err\nmore")), Some(lines(true, 2, b"err\n")));
        assert_eq!(buffer.push(lines(false, 3, b"o\nthree\nfou")), Some(lines(false, 1, b"two\nthree\n")));
        assert_eq!(buffer.finish().collect::<Vec<_>>(), [lines(false, 3, b"fou"), lines(true, 2, b"more")]);
        assert_eq!(buffer.finish().count(), 0);
        assert_eq!(buffer.push(lines(false, 4, b"on\n")), Some(lines(false, 4, b"on\n")));
    }

    #[test]
    fn endless_line_uses_bounded_memory() {
        let mut buffer = LineBuffer::default();
        let piece = vec![b'x'; 8 << 10];
        let mut given = 0;
        for _ in 0..1000 {
            given += buffer.push(lines(true, 1, &piece)).map_or(0, |lines| lines.data.len());
            assert!(buffer.partial[1].0.len() <= LOG_LINE_BYTES);
        }
        given += buffer.finish().map(|lines| lines.data.len()).sum::<usize>();
        assert_eq!(given, 1000 * piece.len());
    }
}
