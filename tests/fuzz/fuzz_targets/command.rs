//! Fuzzes command decoding and application. Neither may panic, decoded commands must round-trip, and the
//! state must keep its invariants and survive a snapshot.
#![no_main]

use std::cell::OnceCell;

use fuzz::{commands, join, parts, seed, world};
use jobspec::validate::validate;
use libfuzzer_sys::fuzz_target;
use server_core::state::{Kind, State, decode_command, encode_command, read_snapshot, write_snapshot};

/// The most commands per input. Longer inputs find no additional bugs.
const COMMANDS: usize = 32;

thread_local!(static WORLD: OnceCell<State> = const { OnceCell::new() });

fn seeds() -> Vec<Vec<u8>> {
    let each: Vec<Vec<u8>> = commands().iter().map(encode_command).collect();
    let alone = each.iter().map(|bytes| join([bytes]));
    let pairs = each.windows(2).map(join);
    alone.chain(pairs).chain([join(&each)]).collect()
}

fuzz_target!(init: seed(seeds), |input: &[u8]| {
    let mut state = WORLD.with(|cell| cell.get_or_init(world).clone());
    for bytes in parts(input).take(COMMANDS) {
        let Ok(command) = decode_command(bytes) else { continue };
        // Servers validate jobs before proposing them, and invalid names do not round-trip through events.
        if matches!(&command.kind, Kind::PutJob { job, .. } if validate(job).is_err()) {
            continue;
        }
        let again = decode_command(&encode_command(&command)).expect("an encoded command decodes");
        assert_eq!(again, command);
        let what = format!("{command:?}");
        state.apply(command);
        let found = state.check();
        assert!(found.is_empty(), "{found:#?}\nafter {what}");
    }
    let mut written = Vec::new();
    write_snapshot(&state, &mut written).expect("writing to memory cannot fail");
    let read = read_snapshot(&mut written.as_slice()).expect("a written snapshot decodes");
    let found = read.check();
    assert!(found.is_empty(), "{found:#?}\nafter its snapshot");
    let mut again = Vec::new();
    write_snapshot(&read, &mut again).expect("writing to memory cannot fail");
    assert!(written == again, "the snapshot must round-trip");
});
