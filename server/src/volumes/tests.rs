use std::time::Duration;

use proto::model::DataFlag;
use proto::volumes::{Inspection, Operation, Pass, Reply};
use proto::wire::v1::{self, exec_output};
use server_core::state::Kind;
use server_core::state::volumes::{Phase, Step};

use super::testing::{Fault, Rig, SOURCE, Script, TARGET, Work, key};

const INSPECT: Work = Work::Request(Operation::Inspect);
const LAST_PASS: Work = Work::Pass(Pass::Last);
const SUPERSEDE: Work = Work::Request(Operation::Mark(Some(DataFlag::Superseded)));

#[track_caller]
fn assert_failed(rig: &Rig, cause: &str) {
    let transfer = rig.transfer();
    assert!(transfer.phase == Phase::Failed && transfer.message.contains(cause), "{cause}: {transfer:?}");
    assert_eq!(rig.node_of_job(), Some(SOURCE), "{cause}");
    assert!(rig.log.lock().iter().all(|(work, _)| *work != SUPERSEDE), "{cause}");
}

/// Lets the target answer the inspection with `found`.
fn target_has(node: u64, work: &Work, found: Option<Inspection>) -> Option<Fault> {
    (node == TARGET && *work == INSPECT).then(|| Fault::Reply(Reply::Inspections(Vec::from_iter(found))))
}

#[tokio::test(start_paused = true)]
async fn job_stops_only_for_the_last_pass_and_its_old_copy_is_flagged() {
    let rig = Rig::new(|_, _| None);
    rig.move_job().await;
    assert_eq!((rig.transfer().phase, rig.node_of_job()), (Phase::Done, Some(TARGET)));

    let log = rig.log.lock();
    let first_while_stopped = log.iter().find(|(_, node)| node.is_none());
    assert_eq!(first_while_stopped.map(|(work, _)| work), Some(&LAST_PASS));
    assert_eq!(log.last().map(|(work, _)| work), Some(&SUPERSEDE));
}

#[tokio::test(start_paused = true)]
async fn unfit_target_fails_the_move_without_a_restart() {
    let cases: [(&str, Script); 5] = [
        ("too little space", |node, work| target_has(node, work, Some(Inspection::default()))),
        ("has other data", |node, work| {
            target_has(node, work, Some(Inspection { has_data: true, ..Inspection::default() }))
        }),
        ("one entry for each volume", |node, work| target_has(node, work, None)),
        ("did not examine its volumes in time", |_, work| {
            (*work == Work::Request(Operation::Examine)).then_some(Fault::Hang)
        }),
        ("would not start on n1: no such user", |_, work| {
            (*work == Work::PrepareTask).then_some(Fault::RefuseAfter(Duration::ZERO, "no such user"))
        }),
    ];

    for (cause, script) in cases {
        let rig = Rig::new(script);
        let before = rig.change(|world| world.live("db"));
        rig.move_job().await;

        assert_failed(&rig, cause);
        assert_eq!(rig.change(|world| world.live("db")), before, "{cause}");
    }
}

#[tokio::test(start_paused = true)]
async fn error_of_the_receiver_explains_the_broken_connection_of_the_sender() {
    let rig = Rig::new(|_, work| match work {
        Work::Pass(_) => Some(Fault::Disconnect),
        Work::Request(Operation::Receive(_)) => {
            Some(Fault::RefuseAfter(Duration::from_millis(500), "disk full"))
        }
        _ => None,
    });
    rig.move_job().await;
    assert_failed(&rig, "on n1: disk full");
}

#[tokio::test(start_paused = true)]
async fn interruption_of_the_last_pass_starts_the_job_on_its_source() {
    type Interruption = fn(&Rig);
    let cases: [(&str, Interruption); 3] = [
        ("node n1 is down", |rig| rig.change(|world| world.lose(world.node(TARGET)))),
        ("the leader has changed", |rig| rig.epoch.send_modify(|epoch| *epoch = None)),
        ("canceled", |rig| {
            let step = Box::new(Step::Fail("canceled".into()));
            rig.change(|world| world.apply(Kind::TransferVolumes { key: key(), id: 1, step }));
        }),
    ];

    for (cause, interrupt) in cases {
        let rig = Rig::new(|_, work| (*work == LAST_PASS).then_some(Fault::Hang));
        rig.move_job().await;
        assert_eq!((rig.transfer().phase, rig.node_of_job()), (Phase::Switching, None));

        interrupt(&rig);
        rig.run().await;
        assert_failed(&rig, cause);
    }
}

#[tokio::test(start_paused = true)]
async fn import_on_a_hung_node_says_so_and_ends_with_its_client() {
    let rig = Rig::new(|_, work| (*work == INSPECT).then_some(Fault::Hang));
    rig.change(|world| world.apply(Kind::StopJob { key: key(), purge: false }));
    rig.run().await;

    let driver = rig.driver(Phase::Restoring);
    let volume = driver.transfer.volumes[0].clone();
    let options = v1::ArchiveOptions { import: true, ..Default::default() };
    let mut client = driver.start_archive(volume, options, false);
    rig.run().await;

    let notice = exec_output::Kind::Notice("waiting for n0 to inspect db_data".into());
    assert_eq!(client.output.try_recv().unwrap().kind, Some(notice));

    drop(client);
    rig.run().await;
    assert_eq!(rig.transfer().phase, Phase::Failed);
}
