//! A checksum of the state that does not depend on the wording of its messages.
//!
//! Servers of different releases may word an event differently and still agree on every decision. Names, IDs and
//! keys contain no space, so every string with a space counts as display text, unless it is part of a job.

use proto::encoding::encode;
use rmp::Marker;

use crate::state::State;

impl State {
    /// Returns the CRC-32 of the state without its display text. It costs as much time and memory as a snapshot.
    #[must_use]
    pub fn digest(&self) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&self.cluster_version.to_be_bytes());

        let encoded = encode(self);
        let mut rest = encoded.as_slice();
        while let Some(token) = next_token(&mut rest) {
            let is_text = token.is_string && token.payload.contains(&b' ');
            if !is_text {
                hasher.update(token.header);
                hasher.update(token.payload);
            }
        }

        for version in self.jobs.iter().flat_map(|(_, record)| &record.versions) {
            hasher.update(&encode(&version.job));
        }
        hasher.finalize()
    }
}

/// A MessagePack scalar, or the header of a list or a map.
struct Token<'a> {
    header: &'a [u8],
    payload: &'a [u8],
    is_string: bool,
}

fn next_token<'a>(rest: &mut &'a [u8]) -> Option<Token<'a>> {
    use Marker::*;
    let marker = Marker::from_u8(*rest.first()?);

    let header_bytes = match marker {
        U8 | I8 | Str8 | Bin8 => 2,
        U16 | I16 | Str16 | Bin16 | Array16 | Map16 => 3,
        U32 | I32 | F32 | Str32 | Bin32 | Array32 | Map32 => 5,
        U64 | I64 | F64 => 9,
        _ => 1,
    };
    let header = rest.split_off(..header_bytes)?;

    let payload_bytes = match marker {
        FixStr(length) => usize::from(length),
        Str8 | Str16 | Str32 | Bin8 | Bin16 | Bin32 => {
            header[1..].iter().fold(0, |length, byte| length << 8 | usize::from(*byte))
        }
        _ => 0,
    };
    let payload = rest.split_off(..payload_bytes)?;

    Some(Token { header, payload, is_string: matches!(marker, FixStr(_) | Str8 | Str16 | Str32) })
}

#[cfg(test)]
mod tests {
    use proto::model::Program;

    use crate::state::{State, read_snapshot, write_snapshot};
    use crate::testing::{World, job};

    /// Returns the state with the first occurrence of `old` in its snapshot replaced.
    fn edited(state: &State, old: &str, new: &str) -> State {
        let mut bytes = Vec::new();
        write_snapshot(state, &mut bytes).unwrap();

        let at = bytes.windows(old.len()).position(|window| window == old.as_bytes()).expect(old);
        bytes[at..at + old.len()].copy_from_slice(new.as_bytes());
        read_snapshot(&mut bytes.as_slice()).unwrap()
    }

    #[test]
    fn digest_ignores_the_wording_of_events_and_nothing_else() {
        let mut web = job("web", 1);
        let tasks = web.groups.values_mut().flat_map(|group| group.tasks.values_mut());
        tasks.for_each(|task| task.program = Program::Command("/my app".into()));
        let mut world = World::new(1);
        world.put(web);
        world.settle();
        let state = &world.state;

        assert_eq!(edited(state, "was submitted", "has just come").digest(), state.digest());
        assert_ne!(edited(state, "/my app", "/my pap").digest(), state.digest());

        let mut other = state.clone();
        other.next_id += 1;
        assert_ne!(other.digest(), state.digest());
    }
}
