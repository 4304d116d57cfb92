use std::collections::BTreeMap;
use std::net::IpAddr;

use proptest::prelude::*;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_bytes::ByteBuf;

use super::*;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Nothing;

/// Has each form of serde's data model.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Sample {
    Unit,
    Numbers(u64, i64, u128, i128, f32, f64),
    Fields { text: Option<String>, bytes: ByteBuf, rest: (bool, char, (), IpAddr), nothing: Nothing },
    List(Vec<Sample>),
    Map(BTreeMap<u16, Sample>),
}

fn samples() -> impl Strategy<Value = Sample> {
    // The shift selects the width of the encoded numbers.
    let numbers = (any::<i64>(), 0..64).prop_map(|(bits, shift)| {
        let signed = bits >> shift;
        Sample::Numbers(bits as u64 >> shift, signed, bits as u128, bits.into(), signed as f32, signed as f64)
    });
    let fields = any::<(Option<String>, Vec<u8>, (bool, char, (), IpAddr))>()
        .prop_map(|(text, bytes, rest)| Sample::Fields { text, bytes: bytes.into(), rest, nothing: Nothing });

    prop_oneof![Just(Sample::Unit), numbers, fields].prop_recursive(3, 40, 20, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..20).prop_map(Sample::List),
            prop::collection::btree_map(any::<u16>(), inner, 0..20).prop_map(Sample::Map),
        ]
    })
}

proptest! {
    #[test]
    fn value_is_read_or_skipped_exactly(sample in samples()) {
        let bytes = encode(&sample).repeat(2);
        prop_assert_eq!(&decode::<Sample>(&bytes)?, &sample);

        let mut stream = bytes.as_slice();
        read::<IgnoredAny>(&mut stream)?;
        prop_assert_eq!(read::<Sample>(&mut stream)?, sample);
        prop_assert!(stream.is_empty());
    }

    #[test]
    fn damaged_input_fails_or_means_the_same_as_to_rmp_serde(sample in samples(), at: prop::sample::Index, byte: u8) {
        let mut bytes = encode(&sample);
        let at = at.index(bytes.len());
        for truncated in [decode::<Sample>(&bytes[..at]), read(&bytes[..at])] {
            prop_assert_eq!(truncated.unwrap_err().into_io()?.kind(), io::ErrorKind::UnexpectedEof);
        }

        bytes[at] = byte;
        if let Ok(ours) = decode::<Sample>(&bytes) {
            // Unlike the values, their texts are equal for NaN.
            let theirs: Sample = rmp_serde::from_slice(&bytes)?;
            prop_assert_eq!(format!("{ours:?}"), format!("{theirs:?}"));
        }
    }
}

#[test]
fn long_values_have_wider_lengths() {
    for length in [300, 70_000] {
        let map = BTreeMap::from_iter((0..length).map(|key| (key, ())));
        let value = ("x".repeat(length), ByteBuf::from(vec![7; length]), vec![true; length], map);
        assert_eq!(read(encode(&value).as_slice()).ok(), Some(value));
    }
}

#[test]
fn deep_nesting_and_surplus_entries_are_errors() {
    const LIST_OF_ONE: u8 = 0x91;
    assert_eq!(
        decode::<IgnoredAny>(&[LIST_OF_ONE; 100_000]).unwrap_err().to_string(),
        "depth limit exceeded"
    );
    assert!(decode::<(u8, u8)>(&encode(&[1, 2, 3])).is_err());
    assert!(decode::<Sample>(&encode(&BTreeMap::from([("Unit", 1)]))).is_err());
}
