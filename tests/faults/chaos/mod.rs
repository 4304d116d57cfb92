//! Injects random faults in rounds of two overlapping faults. Each fault is undone after a while.

mod schedule;

use std::time::{Duration, Instant};

use faults::cluster::Cluster;
use faults::inject::clock::WallClock;

pub(crate) use schedule::{Fault, Round, Target, schedule};

/// Applies the faults of a schedule to a cluster of three hosts.
pub(crate) struct Chaos {
    clocks: Vec<WallClock>,
    /// The `(from, to)` host pairs that active faults have blocked.
    cuts: Vec<(usize, usize)>,
    started_at: Instant,
}

/// The action that undoes a fault.
#[derive(Debug)]
enum Undo {
    StartServer(usize),
    ThawServer(usize),
    Reconnect(Vec<(usize, usize)>),
    ThawAgent(usize),
    StartAgent(usize),
    PowerOn(usize),
    RestoreNetwork,
    Clock(usize),
    /// The fault had no effect, because its target was not running.
    Nothing,
}

impl Chaos {
    /// Prepares the hosts. Call this before starting any daemons.
    pub(crate) fn prepare(cluster: &mut Cluster) -> Self {
        let clocks = cluster.hosts.iter_mut().map(WallClock::prepare).collect();
        Self { clocks, cuts: Vec::new(), started_at: Instant::now() }
    }

    /// Runs one round and undoes both of its faults.
    pub(crate) fn play(&mut self, cluster: &mut Cluster, round: &Round) {
        let outer = self.inject(cluster, round.outer);
        std::thread::sleep(round.before);
        let inner = self.inject(cluster, round.inner);
        std::thread::sleep(round.during);
        self.undo(cluster, inner);
        std::thread::sleep(round.after);
        self.undo(cluster, outer);
        std::thread::sleep(round.pause);
    }

    fn inject(&mut self, cluster: &mut Cluster, fault: Fault) -> Undo {
        let undo = match fault {
            Fault::KillServer(one) => kill_server(cluster, host_index(cluster, one)),
            Fault::FreezeServer(one) => freeze_server(cluster, host_index(cluster, one)),
            Fault::Isolate(one) => {
                let one = host_index(cluster, one);
                self.cut(cluster, cluster.others(one).iter().flat_map(|other| both(one, *other)).collect())
            }
            Fault::Cut(one, other) => self.cut(cluster, both(one, other).into()),
            Fault::CutOneWay(from, to) => self.cut(cluster, vec![(from, to)]),
            Fault::FreezeAgent(one) => {
                let number = host_index(cluster, one);
                cluster.hosts[number].freeze_agent(true);
                Undo::ThawAgent(number)
            }
            Fault::KillAgent(one) => {
                let number = host_index(cluster, one);
                cluster.kill_agent(number);
                Undo::StartAgent(number)
            }
            Fault::KillHost(one) => {
                let number = host_index(cluster, one);
                cluster.kill_host(number);
                Undo::PowerOn(number)
            }
            Fault::Slow => {
                cluster.degrade_network(Duration::from_millis(20), 20);
                Undo::RestoreNetwork
            }
            Fault::Clock(number, hours) => {
                self.clocks[number].jump(hours);
                Undo::Clock(number)
            }
        };
        self.log(&format!("{fault:?}: will be undone by {undo:?}"));
        undo
    }

    fn undo(&mut self, cluster: &mut Cluster, undo: Undo) {
        self.log(&format!("{undo:?}"));
        match undo {
            Undo::StartServer(number) => cluster.start_server(number),
            Undo::ThawServer(number) => cluster.hosts[number].freeze_server(false),
            Undo::Reconnect(cuts) => {
                for cut in cuts {
                    // Remove only one entry, because another fault may block the same pair.
                    let at = self.cuts.iter().position(|one| *one == cut).expect("it was cut");
                    self.cuts.swap_remove(at);
                }
                cluster.cut_exactly(&self.cuts);
            }
            Undo::ThawAgent(number) => cluster.hosts[number].freeze_agent(false),
            Undo::StartAgent(number) => cluster.start_agent(number),
            Undo::PowerOn(number) => {
                cluster.power_on(number);
                cluster.start_server(number);
                cluster.start_agent(number);
            }
            Undo::RestoreNetwork => cluster.restore_network(),
            Undo::Clock(number) => self.clocks[number].jump(0),
            Undo::Nothing => {}
        }
    }

    #[allow(clippy::print_stdout, reason = "a failed run needs a timeline of the faults")]
    fn log(&self, message: &str) {
        println!("{:?} {message}", self.started_at.elapsed());
    }

    fn cut(&mut self, cluster: &mut Cluster, cuts: Vec<(usize, usize)>) -> Undo {
        self.cuts.extend(&cuts);
        cluster.cut_exactly(&self.cuts);
        Undo::Reconnect(cuts)
    }
}

fn host_index(cluster: &Cluster, target: Target) -> usize {
    let busy = |number: &usize| cluster.hosts[*number].netns.pids().len();
    match target {
        Target::Leader => cluster.leader(),
        Target::Busiest => (0..cluster.hosts.len()).max_by_key(busy).expect("there are machines"),
        Target::Host(number) => number,
    }
}

fn both(one: usize, other: usize) -> [(usize, usize); 2] {
    [(one, other), (other, one)]
}

fn kill_server(cluster: &mut Cluster, number: usize) -> Undo {
    if cluster.hosts[number].server.is_none() {
        return Undo::Nothing;
    }
    cluster.kill_server(number);
    Undo::StartServer(number)
}

fn freeze_server(cluster: &Cluster, number: usize) -> Undo {
    if cluster.hosts[number].server.is_none() {
        return Undo::Nothing;
    }
    cluster.hosts[number].freeze_server(true);
    Undo::ThawServer(number)
}
