//! Generates the script of a seed.

use crate::job::{Behavior, Canary, GroupFile, Layout, Release, Shape, WEB, Worker};
use crate::script::{Action, Command, Script, Step};

/// Pauses that end in each phase of a replacement, or after a deadline.
const SLEEPS_MS: [u64; 10] = [0, 300, 1_000, 3_000, 6_000, 12_000, 15_000, 25_000, 45_000, 120_000];

/// The SplitMix64 generator.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((bits ^ (bits >> 31)) % limit as u64) as usize
    }

    fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())]
    }
}

struct Generator {
    random: Random,
    nodes: usize,
    shape: Shape,
    releases: [Release; 2],
    /// The number of the last release or secret value.
    serial: u8,
    /// The actions that undo or complete earlier ones. They are more likely than others.
    follow_ups: Vec<Action>,
}

pub fn script(seed: u64) -> Script {
    let mut random = Random(seed);
    let (nodes, shape) = (random.pick(&[3, 3, 4]), shape(&mut random));
    let mut generator =
        Generator { random, nodes, shape, releases: [Release::FIRST; 2], serial: 0, follow_ups: Vec::new() };
    let first_counts = [generator.random.pick(&[1, 2, 3, 3, 3]), generator.random.pick(&[1, 2])];
    let length = 4 + generator.random.below(9);
    let mut script =
        Script { nodes, shape, first_counts, steps: (0..length).map(|_| generator.step()).collect() };
    if matches!(seed % 8, 1 | 7) {
        crate::rebalance::insert_into(&mut script, |limit| generator.random.below(limit));
    }
    script
}

fn shape(random: &mut Random) -> Shape {
    use Layout::{Distinct, DynamicPort, StaticPort, Volume};
    let layout = random.pick(&[DynamicPort, DynamicPort, DynamicPort, StaticPort, Distinct, Volume]);
    let has_canary = layout == DynamicPort && random.chance(55);
    Shape {
        layout,
        canary: if has_canary { random.pick(&[Canary::Manual, Canary::AutoPromote]) } else { Canary::None },
        worker: random.pick(&[Worker::None, Worker::None, Worker::Independent, Worker::DependsOnWeb]),
        stops_slowly: random.chance(20),
        is_hasty: random.chance(30),
        auto_revert: random.pick(&[None, None, None, None, None, Some(true), Some(false)]),
    }
}

impl Generator {
    fn step(&mut self) -> Step {
        let action = if !self.follow_ups.is_empty() && self.random.chance(25) {
            self.follow_ups.remove(self.random.below(self.follow_ups.len()))
        } else if self.random.chance(27) {
            self.fault()
        } else {
            Action::Command(self.command())
        };
        let follow_up = match &action {
            Action::Command(Command::Run(_)) if self.shape.canary == Canary::Manual => {
                Some(Action::Command(Command::Promote))
            }
            Action::Command(Command::Pause) => Some(Action::Command(Command::Resume)),
            Action::Command(Command::Stop) => Some(Action::Command(Command::Start)),
            Action::Command(Command::SetSecrets([Some(cert), None, _])) => {
                Some(Action::Command(Command::SetSecrets([None, Some(*cert), None])))
            }
            Action::Drain(node) | Action::Cordon(node) => Some(Action::Uncordon(*node)),
            Action::Disconnect(node) => Some(Action::Reconnect(*node)),
            _ => None,
        };
        self.follow_ups.extend(follow_up);
        let is_followed = matches!(
            action,
            Action::Command(
                Command::Run(_)
                    | Command::Revert(_)
                    | Command::Restart
                    | Command::Promote
                    | Command::Resume
                    | Command::SetSecrets(_)
            )
        );
        let waits = is_followed && self.random.chance(45);
        Step { action, sleep: (!waits).then(|| self.random.pick(&SLEEPS_MS)) }
    }

    fn fault(&mut self) -> Action {
        let node = self.random.below(self.nodes);
        match self.random.below(100) {
            0..45 => Action::Disconnect(node),
            45..60 => Action::Drain(node),
            60..72 => Action::Cordon(node),
            72..92 => Action::ElectLeader,
            _ => Action::Recover,
        }
    }

    fn command(&mut self) -> Command {
        match self.random.below(100) {
            0..42 => self.run(),
            42..53 => {
                let group = self.random.below(self.shape.groups().len());
                Command::Scale { group, count: self.count(group) }
            }
            53..62 => Command::Revert(None),
            62..65 => Command::Revert(Some(1 + self.random.below(4) as u64)),
            65..71 => Command::Restart,
            71..77 => Command::Pause,
            77..80 => Command::Resume,
            80..84 => Command::Fail,
            84..88 => Command::Stop,
            _ => {
                self.serial += 1;
                let new = Some(self.serial);
                Command::SetSecrets(self.random.pick(&[
                    [new, None, None],
                    [new, new, None],
                    [None, None, new],
                ]))
            }
        }
    }

    fn run(&mut self) -> Command {
        self.serial += 1;
        let behavior = match self.random.below(100) {
            0..60 => Behavior::Good,
            60..85 => Behavior::Crash,
            _ => Behavior::Sick,
        };
        let bad_group = self.random.below(self.shape.groups().len());
        for group in self.shape.groups() {
            let is_good = self.releases[group].behavior == Behavior::Good;
            if self.random.chance(if is_good { 80 } else { 92 }) {
                let behavior = if group == bad_group { behavior } else { Behavior::Good };
                self.releases[group] = Release { number: self.serial.into(), behavior };
            }
        }
        Command::Run([0, 1].map(|group| GroupFile {
            release: self.releases[group],
            count: self.random.chance(45).then(|| self.count(group)),
        }))
    }

    fn count(&mut self, group: usize) -> u32 {
        let is_one_per_node = matches!(self.shape.layout_of(group), Layout::StaticPort | Layout::Distinct);
        let most = match group {
            WEB if is_one_per_node => self.nodes,
            WEB => 5,
            _ => 2,
        };
        if self.random.chance(6) { 0 } else { 1 + self.random.below(most) as u32 }
    }
}
