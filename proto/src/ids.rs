//! Identifiers. Each kind of ID is a distinct type, so IDs cannot be mixed up.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Alphabet of displayed IDs: Crockford's base 32, in lower case.
const DIGITS: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";

/// Length of a displayed 64-bit ID: 13 digits of 5 bits each.
pub const ID_LEN: usize = 13;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not an id: expected {ID_LEN} characters of 0-9 and a-z without i, l, o and u")]
pub struct ParseIdError {
    pub text: String,
}

/// Scrambles a number so that consecutive numbers look unrelated. [`unmix`] is the inverse.
///
/// IDs come from a counter. Without scrambling they would share a prefix, and users could not abbreviate
/// them.
const fn mix(mut x: u64) -> u64 {
    x ^= x >> 32;
    x = x.wrapping_mul(MULTIPLIER);
    x ^= x >> 29;
    x = x.wrapping_mul(MULTIPLIER);
    x ^ (x >> 32)
}

const fn unmix(mut x: u64) -> u64 {
    x ^= x >> 32;
    x = x.wrapping_mul(INVERSE);
    x ^= (x >> 29) ^ (x >> 58);
    x = x.wrapping_mul(INVERSE);
    x ^ (x >> 32)
}

/// An odd constant (so that multiplication is a bijection on 64 bits), and its inverse modulo 2^64.
const MULTIPLIER: u64 = 0xd6e8_feb8_6659_fd93;
const INVERSE: u64 = inverse(MULTIPLIER);

/// Computes the inverse of an odd number modulo 2^64 by Newton's iteration. Each round doubles the number of
/// correct bits.
const fn inverse(odd: u64) -> u64 {
    let mut x = odd;
    let mut round = 0;
    while round < 6 {
        x = x.wrapping_mul(2u64.wrapping_sub(odd.wrapping_mul(x)));
        round += 1;
    }
    x
}

fn encode(number: u64) -> String {
    digits(number).map(char::from).collect()
}

fn digits(number: u64) -> impl Iterator<Item = u8> {
    let mixed = mix(number);
    (0..ID_LEN).rev().map(move |position| DIGITS[((mixed >> (position * 5)) & 31) as usize])
}

fn decode(text: &str) -> Result<u64, ParseIdError> {
    let bad = || ParseIdError { text: text.to_owned() };
    if text.len() != ID_LEN {
        return Err(bad());
    }
    let mut value: u128 = 0;
    for byte in text.bytes() {
        let digit = DIGITS.iter().position(|d| *d == byte.to_ascii_lowercase()).ok_or_else(bad)?;
        value = (value << 5) | digit as u128;
    }
    u64::try_from(value).map(unmix).map_err(|_| bad())
}

/// Returns whether a name could be taken for an ID: it is that ID, or at least its first four characters, in any
/// case. Shorter names, such as `db1`, would often be a prefix by chance.
#[must_use]
pub fn spells_id(name: &str, id: u64) -> bool {
    (4..=ID_LEN).contains(&name.len())
        && name.bytes().zip(digits(id)).all(|(byte, digit)| byte.to_ascii_lowercase() == digit)
}

macro_rules! id_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&encode(self.0))
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({}={})", stringify!($name), encode(self.0), self.0)
            }
        }
        impl FromStr for $name {
            type Err = ParseIdError;
            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                decode(text).map($name)
            }
        }
        impl JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }
            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }
            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!({ "type": "string", "pattern": "^[0-9a-hjkmnp-tv-z]{13}$" })
            }
        }
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                if to.is_human_readable() { to.collect_str(self) } else { to.serialize_u64(self.0) }
            }
        }
        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                if !from.is_human_readable() {
                    return u64::deserialize(from).map(Self);
                }
                String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

id_type! {
    /// Identifies an allocation, which is one placed instance of a group. Assigned from a counter in the
    /// cluster state and never reused.
    AllocId
}
id_type! {
    /// Identifies a node. Generated randomly once and stored in the agent's data directory.
    NodeId
}
id_type! {
    /// Identifies a Raft member. Generated randomly once and stored in the server's data directory.
    ServerId
}
id_type! {
    /// Identifies one lifetime of the cluster state. Generated randomly at bootstrap, and again when a
    /// snapshot is restored into new servers.
    ClusterEpoch
}

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
        #[serde(transparent)]
        #[schemars(inline)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
        impl $name {
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }
    };
}

counter! {
    /// The position of a change in the history of the cluster state. Increases by one per command.
    Revision
}
counter! {
    /// The version of a job. Starts at 1 and increases by one with every change.
    JobVersion
}
counter! {
    /// Increases each time a node registers, so that plans made for an earlier session of the node are
    /// rejected.
    Generation
}

/// The revision at which a leader established its leadership. The Raft term cannot serve this purpose,
/// because a restarted leader resumes in the same term.
pub type LeaderEpoch = Revision;

/// A random 128-bit idempotency key. It lets a client retry a write without the write being applied twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId(pub u128);

impl RequestId {
    /// Returns whether the client sent no ID, in which case the write is not deduplicated.
    #[must_use]
    pub const fn is_none(self) -> bool {
        self.0 == 0
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The namespace of jobs that do not set one.
pub const DEFAULT_NAMESPACE: &str = "default";

/// The full name of a job: its namespace and its name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct JobKey {
    /// `default` unless the job file sets a namespace.
    pub namespace: String,
    /// Unique within the namespace.
    pub name: String,
}

impl JobKey {
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }

    /// Returns the name of one of this job's allocations as a command argument, such as `prod/shop.web.0`.
    #[must_use]
    pub fn qualify(&self, alloc: &str) -> String {
        Self::new(&self.namespace, alloc).to_string()
    }
}

impl fmt::Display for JobKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace == DEFAULT_NAMESPACE {
            f.write_str(&self.name)
        } else {
            write!(f, "{}/{}", self.namespace, self.name)
        }
    }
}

/// Returns a nonzero random number from the operating system.
///
/// # Panics
/// If the kernel's random number generator fails.
#[must_use]
pub fn random_u64() -> u64 {
    loop {
        let number = getrandom::u64().expect("the kernel provides random numbers");
        if number != 0 {
            return number;
        }
    }
}

/// Returns a random request ID. See [`random_u64`].
#[must_use]
pub fn random_request_id() -> RequestId {
    RequestId((u128::from(random_u64()) << 64) | u128::from(random_u64()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_round_trips_through_display() {
        for number in [0, 1, 2, 31, 32, u64::MAX, u64::MAX - 1, 0x1234_5678_9abc_def0] {
            let id = AllocId(number);
            assert_eq!(id.to_string().len(), ID_LEN);
            assert_eq!(id.to_string().parse::<AllocId>(), Ok(id));
        }
    }

    #[test]
    fn consecutive_ids_have_different_prefixes() {
        let prefixes: std::collections::BTreeSet<String> =
            (1..=1000).map(|n| AllocId(n).to_string()[..6].to_owned()).collect();
        assert!(prefixes.len() > 990, "only {} of 1000 prefixes differ", prefixes.len());
    }

    #[test]
    fn invalid_id_error_contains_input() {
        for text in ["", "abc", "zzzzzzzzzzzzz", "0000000000000000", "000000000000u"] {
            assert_eq!(text.parse::<NodeId>(), Err(ParseIdError { text: text.to_owned() }));
        }
    }
}
