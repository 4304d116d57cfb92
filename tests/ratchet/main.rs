//! A fixed scheduler workload whose instructions `tests/ratchet/run` counts. `ratchet a` runs case `a`.
//!
//! No decision depends on a clock, random numbers or memory addresses, so two runs of one build execute the
//! same instructions, apart from a few in the C library.

use std::hint::black_box;
use std::process::ExitCode;

use proto::ids::JobKey;
use proto::model::{Affinity, Job, Resources, Spread};
use tests::kernel::{Kernel, machine, service};

const MACHINES: usize = 200;
/// The number of placements in each case.
const PLACEMENTS: usize = 500;

/// A workload: the number of jobs that share the placements, and their placement rules.
struct Case {
    name: &'static str,
    jobs: usize,
    configure: fn(&mut Job),
}

const CASES: &[Case] = &[
    Case { name: "a", jobs: 2, configure: |_| {} },
    Case { name: "b", jobs: 2, configure: constrain },
    Case { name: "c", jobs: 5, configure: constrain_and_spread },
    Case { name: "d", jobs: PLACEMENTS, configure: |_| {} },
    Case { name: "e", jobs: PLACEMENTS, configure: prefer },
];

fn main() -> ExitCode {
    let named = std::env::args().nth(1).unwrap_or_default();
    let Some(case) = CASES.iter().find(|case| case.name == named) else {
        eprintln!("usage: ratchet a|b|c|d|e");
        return ExitCode::from(2);
    };
    let (mut kernel, keys) = prepared(case);
    match ratchet_counted(&mut kernel, &keys) {
        Ok(PLACEMENTS) => ExitCode::SUCCESS,
        Ok(placed) => {
            eprintln!("{placed} of {PLACEMENTS} were placed");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// The measured section: scheduling and plan application. The instruction counter finds it by this symbol
/// name.
#[inline(never)]
#[unsafe(no_mangle)]
fn ratchet_counted(kernel: &mut Kernel, keys: &[JobKey]) -> Result<usize, String> {
    let mut placed = 0;
    for key in keys {
        placed += kernel.place(key)?;
    }
    Ok(black_box(placed))
}

fn prepared(case: &Case) -> (Kernel, Vec<JobKey>) {
    let mut kernel = fleet();
    let count = (PLACEMENTS / case.jobs) as u32;
    let submit = |number: usize| {
        let shape = (number % 103) as u64;
        let resources = Resources { cpu_millis: 50 + shape * 7, memory_bytes: (30 + shape * 11) << 20 };
        let mut job = service(&format!("job-{number}"), count, resources);
        (case.configure)(&mut job);
        kernel.submit(job)
    };
    let keys = (0..case.jobs).map(submit).collect();
    (kernel, keys)
}

fn fleet() -> Kernel {
    let sizes = [(16_000, 32), (16_000, 64), (32_000, 64), (64_000, 256)];
    Kernel::with_nodes((0..MACHINES).map(|number| {
        let (cpu_millis, gigabytes) = sizes[number % sizes.len()];
        let mut node = machine(number, Resources { cpu_millis, memory_bytes: gigabytes << 30 });
        node.attributes.insert("meta.rack".to_owned(), format!("rack-{}", number % 10));
        node
    }))
}

fn constrain(job: &mut Job) {
    each_placement(job, |placement| placement.constraints.push("meta.rack != 'rack-0'".to_owned()));
}

fn constrain_and_spread(job: &mut Job) {
    constrain(job);
    let racks = Spread { over: "meta.rack".to_owned(), weight: 50, targets: Default::default() };
    each_placement(job, |placement| placement.spread.push(racks.clone()));
}

fn prefer(job: &mut Job) {
    let preferred = Affinity { when: "meta.rack == 'rack-1'".to_owned(), weight: 10 };
    each_placement(job, |placement| placement.affinities.push(preferred.clone()));
}

fn each_placement(job: &mut Job, change: impl Fn(&mut proto::model::Placement)) {
    job.groups.values_mut().for_each(|group| change(&mut group.placement));
}
