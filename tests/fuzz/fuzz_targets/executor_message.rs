//! Fuzzes the executor's socket protocol in both directions. Any byte stream, split at any point, yields
//! frames or an error without a panic or unbounded buffering. Decoded messages must round-trip.
#![no_main]

use bytes::BytesMut;
use executor::protocol::frame::{decode, encode};
use executor::protocol::{
    Collect, Done, Exited, Hello, Id, Item, List, Listing, Refused, Request, RequestBody, Response,
    ResponseBody, SetDeadline, Shutdown, Signal, Start, StartFailed, Started, Stop, User, Variable, Welcome,
};
use fuzz::seed;
use libfuzzer_sys::fuzz_target;
use prost::Message;

fuzz_target!(init: seed(seeds), |input: &[u8]| {
    let Some((cut, stream)) = input.split_first() else { return };
    let cut = usize::from(*cut).min(stream.len());
    read::<Request>(stream, cut);
    read::<Response>(stream, cut);
});

/// Decodes a stream both in two pieces and whole, and compares the results.
fn read<M: Message + Default + PartialEq>(stream: &[u8], cut: usize) {
    let (first, second) = stream.split_at(cut);
    let mut pieces = BytesMut::from(first);
    let (mut apart, mut failed) = (Vec::new(), take::<M>(&mut pieces).1);
    if !failed {
        let mut pieces = BytesMut::from(first);
        apart = take::<M>(&mut pieces).0;
        pieces.extend_from_slice(second);
        let (more, broke) = take::<M>(&mut pieces);
        apart.extend(more);
        failed = broke;
    }
    let (whole, broke) = take::<M>(&mut BytesMut::from(stream));
    assert!(failed == broke && (failed || whole == apart), "splitting a stream must not change the result");
    for message in whole {
        let mut bytes = Vec::new();
        encode(&message, &mut bytes).expect("a decoded message fits a frame");
        let again = decode::<M>(&mut BytesMut::from(&bytes[..])).expect("an encoded message decodes");
        assert!(again.is_some_and(|again| again == message));
    }
}

/// Decodes messages until the buffer is exhausted. The flag is true if an error occurred.
fn take<M: Message + Default>(buffer: &mut BytesMut) -> (Vec<M>, bool) {
    let mut messages = Vec::new();
    loop {
        match decode::<M>(buffer) {
            Ok(Some(message)) => messages.push(message),
            Ok(None) => return (messages, false),
            Err(_) => return (messages, true),
        }
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let id = Id { alloc: 7, task: "web".into(), attempt: 2 };
    let start = Start {
        id: id.clone(),
        command: "/bin/true".into(),
        args: vec!["a".into()],
        env: vec![Variable { name: "A".into(), value: "b".into() }],
        user: Some(User { uid: 1, gid: 1, groups: vec![2] }),
        log_dir: "/tmp".into(),
        log_files: 2,
        log_file_bytes: 4096,
        stop_signal: 15,
        stop_timeout_ms: 5000,
        ..Default::default()
    };
    let asks = [
        RequestBody::Hello(Hello { version: 1, watch: true }),
        RequestBody::Start(Box::new(start)),
        RequestBody::Signal(Signal { id: id.clone(), signal: 1 }),
        RequestBody::Stop(Stop { id: id.clone(), signal: 15, timeout_ms: 5000 }),
        RequestBody::List(List { after: 3, only_affected: false }),
        RequestBody::Collect(Collect { id: id.clone() }),
        RequestBody::SetDeadline(SetDeadline { id: id.clone(), boot_ms: 99 }),
        RequestBody::Shutdown(Shutdown {}),
    ];
    let ended = Exited { id: id.clone(), cause: 2, code: 9, tail: "tail".into(), ..Default::default() };
    let item = Item { id, pid: 9, exit: Some(ended.clone()), ..Default::default() };
    let says = [
        ResponseBody::Welcome(Welcome { version: 1, binary_id: "i".into(), ..Default::default() }),
        ResponseBody::Started(Started { pid: 3, at_wall_ms: 4 }),
        ResponseBody::StartFailed(StartFailed {
            step: "exec".into(),
            errno: 2,
            message: "no".into(),
            job_fault: true,
        }),
        ResponseBody::Done(Done {}),
        ResponseBody::Listing(Listing { items: vec![item], next: 4 }),
        ResponseBody::Exited(ended),
        ResponseBody::Refused(Refused {
            kind: executor::protocol::RefusalKind::Running.into(),
            message: "no".into(),
        }),
    ];
    let mut seeds = vec![vec![9], vec![9]];
    for (seq, ask) in (1..).zip(asks) {
        encode(&Request { seq, body: Some(ask) }, &mut seeds[0]).expect("small");
    }
    for (seq, say) in (1..).zip(says) {
        encode(&Response { seq, body: Some(say) }, &mut seeds[1]).expect("small");
    }
    seeds
}
