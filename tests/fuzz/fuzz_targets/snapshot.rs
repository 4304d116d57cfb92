//! Fuzzes snapshot decoding. It must not panic, and a decoded state must round-trip.
#![no_main]

use fuzz::{commands, seed, world};
use libfuzzer_sys::fuzz_target;
use server_core::state::{State, read_snapshot, write_snapshot};

fn written(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_snapshot(state, &mut bytes).expect("writing to memory cannot fail");
    bytes
}

fn seeds() -> Vec<Vec<u8>> {
    let mut state = world();
    let mut seeds = vec![written(&State::default()), written(&state)];
    for command in commands() {
        state.apply(command);
        seeds.push(written(&state));
    }
    seeds
}

fuzz_target!(init: seed(seeds), |input: &[u8]| {
    let Ok(state) = read_snapshot(&mut &input[..]) else { return };
    let once = written(&state);
    let again = read_snapshot(&mut once.as_slice()).unwrap_or_else(|error| panic!("a written snapshot does not decode: {error:?}"));
    assert!(written(&again) == once, "the snapshot must round-trip");
});
