use proto::model::{JobType, Port};

use super::*;
use crate::spec::Fence;
use crate::testing::spec;

/// An allocation with a fence of 8 seconds and a port, whose task `web` wants its first attempt.
struct Alloc {
    spec: Spec,
    tasks: BTreeMap<String, TaskState>,
    flags: AllocLifecycle,
    may_start: bool,
    now: BootTime,
    starts: Starts<()>,
}

impl Alloc {
    fn new(is_saved: bool) -> Self {
        let mut spec = spec(JobType::Service, &["web"]);
        spec.fence = Some(Fence { after: Duration::from_secs(8), token: 1 });
        spec.group.ports.insert("http".into(), Port::DYNAMIC);
        let web = TaskState { phase: Phase::Starting, attempt: 1, ..TaskState::default() };
        let tasks = BTreeMap::from([("web".to_owned(), web)]);
        let mut starts = Starts::default();
        starts.add("web", 1, is_saved, BootTime(0));
        Self { spec, tasks, flags: AllocLifecycle::default(), may_start: true, now: BootTime(0), starts }
    }

    fn split(&mut self) -> (&mut Starts<()>, Inputs<'_>) {
        let Self { spec, tasks, flags, may_start, now, starts } = self;
        (starts, Inputs { spec, tasks, flags: *flags, may_start: *may_start, now: *now })
    }

    fn next(&mut self) -> Option<Step<()>> {
        let (starts, inputs) = self.split();
        starts.next(inputs).map(|(_, _, step)| step)
    }

    fn confirm(&mut self, sent: u64) -> Option<BootTime> {
        let (starts, inputs) = self.split();
        starts.confirm(BootTime(sent), inputs)
    }

    fn check_ports(&mut self, is_saved: bool) {
        assert_eq!(self.next(), Some(Step::CheckPorts));
        self.starts.ports_checked("web", is_saved, self.now);
    }
}

fn request(deadline: u64) -> Option<Step<()>> {
    Some(Step::Request { deadline: Some(BootTime(deadline)), request: () })
}

#[test]
fn start_waits_for_each_condition_in_turn() {
    let mut alloc = Alloc { may_start: false, ..Alloc::new(false) };
    assert_eq!(alloc.next(), None);
    alloc.starts.saved();
    assert_eq!(alloc.next(), Some(Step::Wait));
    assert!(alloc.starts.awaits_assignments());
    alloc.may_start = true;
    alloc.starts.assignments_received();
    assert_eq!(alloc.next(), Some(Step::Wait));
    assert_eq!(alloc.confirm(0), Some(BootTime(8000)));
    assert_eq!(alloc.confirm(0), None);
    alloc.check_ports(true);
    assert!(alloc.starts.is_withheld("web"));
    assert_eq!(alloc.next(), request(8000));
    assert_eq!(alloc.next(), None);
}

#[test]
fn slow_port_check_needs_a_new_lease_and_is_repeated() {
    let mut alloc = Alloc::new(true);
    alloc.confirm(0);
    alloc.check_ports(true);
    alloc.now = BootTime(7000);
    assert_eq!(alloc.next(), Some(Step::Wait));
    alloc.confirm(7000);
    alloc.check_ports(false);
    assert_eq!(alloc.next(), None, "the chosen ports are not saved");
    alloc.starts.saved();
    alloc.check_ports(true);
    assert_eq!(alloc.next(), request(15_000));
}

#[test]
fn start_is_refused_if_the_fence_may_have_expired_during_a_stop() {
    let mut alloc = Alloc::new(true);
    alloc.confirm(0);
    alloc.flags.stop_requested = true;
    alloc.now = BootTime(9000);
    alloc.confirm(9000);
    assert_eq!(alloc.next(), Some(Step::Refuse));
    assert_eq!(alloc.starts.stop("web"), Stop::AskDriver);
}

#[test]
fn only_the_response_for_the_same_attempt_ends_a_request() {
    let mut alloc = Alloc::new(true);
    alloc.confirm(0);
    alloc.check_ports(true);
    alloc.next();
    alloc.starts.finish("web", &TaskEvent::Unknown { attempt: 0 });
    assert_eq!(alloc.starts.stop("web"), Stop::Cancel(()));
    alloc.starts.finish("web", &TaskEvent::Unknown { attempt: 1 });
    assert_eq!(alloc.starts.stop("web"), Stop::AskDriver);
}

#[test]
fn stopped_or_timed_out_start_is_never_requested() {
    let mut stopped = Alloc::new(false);
    assert_eq!(stopped.starts.stop("web"), Stop::NeverRequested);
    let mut timed_out = Alloc::new(false);
    assert_eq!(timed_out.starts.save_failed(BootTime(30_000)), []);
    assert_eq!(timed_out.starts.save_failed(BootTime(30_001)), [("web".to_owned(), 1)]);
    assert!(timed_out.starts.has_timed_out("web", 1));
    for mut alloc in [stopped, timed_out] {
        alloc.starts.saved();
        assert_eq!(alloc.next(), None);
    }
}
