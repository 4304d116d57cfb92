//! Replays the logs of earlier simulations, so that no change to `State::apply` passes unnoticed.
//!
//! The logs are stored, because a seed yields another log as soon as the scheduler or the simulation changes. See
//! `tests/golden/README.md` for what to do if this test fails.

use std::fs::File;
use std::io::{BufReader, BufWriter};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use proto::encoding;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use server_core::state::{MAX_CLUSTER_VERSION, State};

use crate::hangs::SEEDS_WITH_HANGS;
use crate::injected_bugs::Bug;
use crate::run_clients::FIRST_SEED_WITH_RUNS;
use crate::sim::Sim;
use crate::volumes::FIRST_SEED_WITH_VOLUMES;

const SEEDS_OF_EACH_KIND: u64 = 25;
/// Later commands can erase a difference, so the final state is not enough.
const COMMANDS_PER_DIGEST: usize = 25;

#[derive(Serialize, Deserialize)]
struct RecordedLog {
    seed: u64,
    commands: Vec<ByteBuf>,
    digests: Vec<u32>,
}

fn path(cluster_version: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("golden/v{cluster_version}/simulations.gz"))
}

fn digests(commands: &[ByteBuf]) -> Vec<u32> {
    let mut state = State::default();
    let mut digests = Vec::new();
    for chunk in commands.chunks(COMMANDS_PER_DIGEST) {
        for command in chunk {
            state.apply_encoded(command).expect("an old command can be read");
        }
        digests.push(state.digest());
    }
    digests
}

fn simulate(seed: u64) -> RecordedLog {
    let mut sim = Sim::new(seed, Bug::None, false);
    assert_eq!(sim.run(), None, "seed {seed}");

    let commands: Vec<ByteBuf> = sim.log.committed.into_iter().map(|entry| entry.bytes.into()).collect();
    RecordedLog { seed, digests: digests(&commands), commands }
}

fn record(path: &Path) {
    let first_seeds = [0, FIRST_SEED_WITH_RUNS, FIRST_SEED_WITH_VOLUMES, SEEDS_WITH_HANGS.start];
    let seeds = first_seeds.into_iter().flat_map(|first| first..first + SEEDS_OF_EACH_KIND);
    let logs: Vec<RecordedLog> = seeds.map(simulate).collect();

    let mut file = GzEncoder::new(File::create(path).unwrap(), Compression::best());
    encoding::write(BufWriter::new(&mut file), &logs).unwrap();
    file.finish().unwrap();
}

#[test]
fn recorded_logs_replay_to_the_same_states() {
    let newest = path(MAX_CLUSTER_VERSION);
    if std::env::var("MJ_GOLDEN").is_ok_and(|mode| mode == "write") && !newest.exists() {
        record(&newest);
    }

    for version in 1..=MAX_CLUSTER_VERSION {
        let file = File::open(path(version)).expect("the cluster version is recorded");
        let logs: Vec<RecordedLog> = encoding::read(BufReader::new(GzDecoder::new(file))).unwrap();

        for log in logs {
            let mut pairs = log.digests.iter().copied().zip(digests(&log.commands));
            if let Some(chunk) = pairs.position(|(recorded, replayed)| recorded != replayed) {
                let last = (chunk + 1) * COMMANDS_PER_DIGEST;
                panic!("v{version}, seed {}: the state differs within the first {last} commands", log.seed);
            }
        }
    }
}
