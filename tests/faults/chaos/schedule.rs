//! Generates fault schedules from a seed, so that failures can be reproduced.

use std::time::Duration;

use support::rng::Rng;

/// The host that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Target {
    /// The host of the current leader.
    Leader,
    /// The host with the most processes.
    Busiest,
    /// The host with this index.
    Host(usize),
}

/// A temporary fault.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    /// Kills a server process.
    KillServer(Target),
    /// Suspends a server process.
    FreezeServer(Target),
    /// Partitions a host from all other hosts.
    Isolate(Target),
    /// Partitions two hosts from each other.
    Cut(usize, usize),
    /// Drops all packets from the first host to the second.
    CutOneWay(usize, usize),
    /// Suspends an agent process.
    FreezeAgent(Target),
    /// Kills an agent process.
    KillAgent(Target),
    /// Cuts a host's power.
    KillHost(Target),
    /// Delays all packets and drops some.
    Slow,
    /// Shifts a host's wall clock by a number of hours.
    Clock(usize, i64),
}

/// Two faults, one nested inside the other.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Round {
    /// The outer fault affects agents or hosts, and lasts long enough for their allocations to be
    /// rescheduled.
    pub(crate) outer: Fault,
    /// The delay between the outer and the inner fault.
    pub(crate) before: Duration,
    /// The inner fault affects servers.
    pub(crate) inner: Fault,
    /// The duration of the inner fault.
    pub(crate) during: Duration,
    /// How long the outer fault continues after the inner one ends.
    pub(crate) after: Duration,
    /// The fault-free time at the end of the round.
    pub(crate) pause: Duration,
}

/// Returns a schedule for three hosts. Fault kinds are drawn without replacement, so none repeats before all
/// others have occurred.
pub(crate) fn schedule(seed: u64, rounds: usize) -> Vec<Round> {
    let mut rng = Rng::new(seed, "faults");
    let (mut outer, mut inner) = (Deck::new(OUTER_FAULTS), Deck::new(INNER_FAULTS));
    let span = |rng: &mut Rng, low, high| Duration::from_millis(rng.within(low, high));
    (0..rounds)
        .map(|_| Round {
            outer: outer.deal(&mut rng),
            before: span(&mut rng, 500, 2500),
            inner: inner.deal(&mut rng),
            during: span(&mut rng, 1500, 4500),
            after: span(&mut rng, 3000, 6000),
            pause: span(&mut rng, 500, 2500),
        })
        .collect()
}

/// Generates a fault of one kind.
type FaultGenerator = fn(&mut Rng) -> Fault;

const OUTER_FAULTS: &[FaultGenerator] = &[
    |rng| Fault::Isolate(likely_busy_host(rng)),
    |rng| Fault::FreezeAgent(likely_busy_host(rng)),
    |rng| Fault::KillHost(likely_busy_host(rng)),
    |rng| Fault::KillAgent(likely_busy_host(rng)),
    |_| Fault::Slow,
    |rng| Fault::Clock(random_host(rng), *rng.pick(&[-5, 3, 200])),
];

const INNER_FAULTS: &[FaultGenerator] = &[
    |_| Fault::KillServer(Target::Leader),
    |rng| Fault::KillServer(Target::Host(random_host(rng))),
    |_| Fault::FreezeServer(Target::Leader),
    |rng| Fault::FreezeServer(Target::Host(random_host(rng))),
    |_| Fault::Isolate(Target::Leader),
    |rng| random_pair(rng, Fault::Cut),
    |rng| random_pair(rng, Fault::CutOneWay),
];

fn random_host(rng: &mut Rng) -> usize {
    rng.below(3) as usize
}

/// Picks a host, preferring the busiest one. Rescheduled allocations do not move back, so a random host may
/// be empty.
fn likely_busy_host(rng: &mut Rng) -> Target {
    let one = random_host(rng);
    if rng.chance(700) { Target::Busiest } else { Target::Host(one) }
}

fn random_pair(rng: &mut Rng, violation: fn(usize, usize) -> Fault) -> Fault {
    let one = random_host(rng);
    violation(one, (one + 1 + rng.below(2) as usize) % 3)
}

/// Draws fault generators in random order, and refills once all have been used.
struct Deck {
    all: &'static [FaultGenerator],
    remaining: Vec<FaultGenerator>,
}

impl Deck {
    fn new(all: &'static [FaultGenerator]) -> Self {
        Self { all, remaining: Vec::new() }
    }

    fn deal(&mut self, rng: &mut Rng) -> Fault {
        if self.remaining.is_empty() {
            self.remaining = self.all.to_vec();
        }
        let next = rng.below(self.remaining.len() as u64) as usize;
        self.remaining.swap_remove(next)(rng)
    }
}

#[test]
fn schedule_is_deterministic_and_covers_every_fault_kind() {
    assert_eq!(schedule(7, 20), schedule(7, 20));
    assert_ne!(schedule(7, 20), schedule(8, 20));
    for seed in 0..50 {
        let kinds = |select: fn(&Round) -> Fault| {
            let kinds = schedule(seed, OUTER_FAULTS.len())
                .iter()
                .map(select)
                .map(|violation| std::mem::discriminant(&violation))
                .collect::<Vec<_>>();
            kinds.into_iter().collect::<std::collections::HashSet<_>>().len()
        };
        assert_eq!(kinds(|round| round.outer), OUTER_FAULTS.len(), "seed {seed}");
        assert!(kinds(|round| round.inner) >= 3, "seed {seed}");
        let rounds = schedule(seed, 20);
        assert!(rounds.iter().all(|round| !matches!(round.inner, Fault::Cut(one, other) if one == other)));
    }
}
