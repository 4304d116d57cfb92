//! Replaces the values of secrets in a task's output, before the output is written anywhere.
//!
//! The values come from a file in memory-backed storage, so that a new executor or agent can continue. Records
//! and labels hold only its path.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use prost::Message as _;
use proto::wire::v1;

const MARKER: &[u8] = b"[redacted]";

/// A shorter value is not redacted, because it would match ordinary output.
const MIN_BYTES: usize = 4;

/// A long line is matched in pieces of at most this size. This bounds the work per byte of output, and the output
/// that is held back.
const PIECE_BYTES: usize = 256;

/// Reads a file of secrets, which is an assignment that has no other fields.
///
/// # Errors
/// If the file is unreadable or belongs to another user. Anyone can create its path after a reboot.
pub fn read_secrets(path: &Path) -> io::Result<v1::Assignment> {
    let mut file = File::options().read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOFOLLOW).open(path)?;
    if file.metadata()?.uid() != rustix::process::geteuid().as_raw() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(v1::Assignment::decode(bytes.as_slice())?)
}

/// Finds each value, each line of a value, and their forms inside a JSON string. Surrounding whitespace is ignored.
#[derive(Default)]
pub struct Redactor {
    patterns: BTreeSet<Vec<u8>>,
    /// One bit for the first two bytes of each pattern, which rules out most positions.
    starts: Vec<u64>,
}

impl std::fmt::Debug for Redactor {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Redactor").finish_non_exhaustive()
    }
}

impl Redactor {
    pub fn new(values: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let mut redactor = Self { patterns: BTreeSet::new(), starts: vec![0; (1 << 16) / 64] };
        for value in values {
            let value = value.as_ref();
            let whole = Some(value).filter(|value| value.len() <= PIECE_BYTES);
            for line in value.split(|byte| *byte == b'\n').chain(whole).map(<[u8]>::trim_ascii) {
                let escape =
                    |byte: &u8| [b'\\', *byte].into_iter().skip(usize::from(!b"\"\\".contains(byte)));
                redactor.add(line);
                redactor.add(&line.iter().flat_map(escape).collect::<Vec<u8>>());
            }
        }
        redactor
    }

    fn add(&mut self, mut line: &[u8]) {
        while line.len() >= MIN_BYTES {
            // The pieces have about the same size, so that the last one is not too short.
            let (piece, rest) = line.split_at(line.len().div_ceil(line.len().div_ceil(PIECE_BYTES)));
            let (word, bit) = start_bit(piece[0], piece[1]);
            self.starts[word] |= bit;
            self.patterns.insert(piece.to_vec());
            line = rest;
        }
    }

    #[must_use]
    pub fn text(&self, text: &str) -> String {
        String::from_utf8_lossy(&self.push(&mut Vec::new(), text.as_bytes(), true)).into_owned()
    }

    /// Redacts the next part of a stream. An end that may be the start of a value stays in `held` until the next
    /// call, unless `is_last` is set.
    pub fn push(&self, held: &mut Vec<u8>, bytes: &[u8], is_last: bool) -> Vec<u8> {
        held.extend_from_slice(bytes);
        if self.patterns.is_empty() {
            return std::mem::take(held);
        }
        let (mut out, mut rest) = (Vec::with_capacity(held.len()), held.as_slice());
        while let Some(first) = rest.first() {
            let start = rest.get(1).map(|second| start_bit(*first, *second));
            let may_match = start.is_none_or(|(word, bit)| self.starts[word] & bit != 0);
            if may_match && !is_last && self.may_continue(rest) {
                break;
            }
            let length = if may_match { self.longest_match(rest) } else { 0 };
            match length {
                0 => out.push(*first),
                _ if out.ends_with(MARKER) => {}
                _ => out.extend_from_slice(MARKER),
            }
            rest = &rest[length.max(1)..];
        }
        *held = rest.to_vec();
        out
    }

    /// Returns whether a longer pattern starts with `text`.
    fn may_continue(&self, text: &[u8]) -> bool {
        let next = || self.patterns.range::<[u8], _>((Excluded(text), Unbounded)).next();
        text.len() < PIECE_BYTES && next().is_some_and(|pattern| pattern.starts_with(text))
    }

    /// Returns the length of the longest pattern with which `text` starts, or 0.
    fn longest_match(&self, mut text: &[u8]) -> usize {
        while text.len() >= MIN_BYTES
            && let Some(pattern) = self.patterns.range::<[u8], _>((Unbounded, Included(text))).next_back()
        {
            let common = pattern.iter().zip(text).take_while(|(a, b)| a == b).count();
            if common == pattern.len() {
                return common;
            }
            text = &text[..common];
        }
        0
    }
}

fn start_bit(first: u8, second: u8) -> (usize, u64) {
    let index = usize::from(u16::from_be_bytes([first, second]));
    (index / 64, 1 << (index % 64))
}

/// Redacts stdout and stderr of one attempt.
#[derive(Debug, Default)]
pub enum OutputFilter {
    /// The allocation has no secrets.
    #[default]
    Off,
    /// Holds the output of each stream that is held back.
    On(Redactor, [Vec<u8>; 2]),
    /// The values are unknown, so all output is discarded. Holds the note that takes its place once.
    Discard(String),
}

impl OutputFilter {
    /// Loads the file of secrets, if the attempt has one.
    #[must_use]
    pub fn open(secrets: Option<&Path>) -> Self {
        match secrets.map(read_secrets) {
            None => Self::Off,
            Some(Ok(file)) => Self::On(Redactor::new(file.secrets.values()), Default::default()),
            Some(Err(error)) => Self::Discard(format!(
                "\n[minijob: output is discarded until the task restarts, because its secrets cannot be read to \
                 redact it: {error}]\n"
            )),
        }
    }

    /// Returns the bytes to write for the next part of stream `index`. See [`Redactor::push`].
    pub fn apply<'a>(&mut self, index: usize, bytes: &'a [u8], is_last: bool) -> Cow<'a, [u8]> {
        match self {
            Self::Off => bytes.into(),
            Self::On(redactor, held) => redactor.push(&mut held[index], bytes, is_last).into(),
            Self::Discard(_) if bytes.is_empty() => bytes.into(),
            Self::Discard(note) => std::mem::take(note).into_bytes().into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_redacted_wherever_the_stream_is_split() {
        let long: String = (0..200).map(|number| number.to_string()).collect();
        let values = [
            "hunter2\n",
            "hunter2-long",
            "hunt-x",
            "one line\r\n  line two\n}",
            "a\nb\nc",
            "abc",
            "q\"uo\\te",
            &long,
        ];
        let redactor = Redactor::new(values);
        for (input, expected) in [
            ("x hunter2-long, hunter2-lo.", "x #, #-lo."),
            ("hunhunter2 hunter", "hun# hunter"),
            ("> line two\n> one line\n", "> #\n> #\n"),
            ("a\nb\nc abc", "# abc"),
            (r#"{"p":"q\"uo\\te"}"#, r##"{"p":"#"}"##),
            (&format!("<{long}>"), "<#>"),
        ] {
            for at in 0..=input.len() {
                let (mut held, (head, tail)) = (Vec::new(), input.as_bytes().split_at(at));
                let out =
                    [redactor.push(&mut held, head, false), redactor.push(&mut held, tail, true)].concat();
                let out = String::from_utf8(out).unwrap().replace("[redacted]", "#").replace("##", "#");
                assert_eq!(out, expected, "split at {at}");
            }
        }
        assert_eq!(
            redactor.push(&mut Vec::new(), b"prompt> ", false),
            b"prompt> ",
            "other output is not held"
        );
    }

    #[test]
    fn output_is_discarded_if_the_values_are_missing() {
        let mut filter = OutputFilter::open(Some(Path::new("/no/such/file")));
        assert!(filter.apply(0, b"hunter2", false).starts_with(b"\n[minijob: output is discarded"));
        assert!(filter.apply(0, b"hunter2", true).is_empty());
    }
}
