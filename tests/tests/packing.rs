//! The scheduler packs at least as tightly as Nomad-style best fit among sampled nodes. This is a smaller
//! version of the packing benchmark.
#![allow(clippy::unwrap_used, reason = "in tests, a panic from `unwrap` is a useful failure report")]

use tests::packing::{Algorithm, EASY, HARD, LOPSIDED, Mix, Packing};

/// A fifth of the benchmark's cluster size.
const MACHINES: usize = 100;
/// Nomad samples 7 of 100 nodes for a service.
const BASELINE: Algorithm = Algorithm::Sampling(7);

/// Results are averaged over several seeds, because one large allocation can shift a single result by several
/// points.
const SEEDS: std::ops::Range<u64> = 1..5;

/// Returns the mean ratio of used nodes to the lower bound at 50% utilization, and the mean utilization at
/// the first failed placement.
fn measure(algorithm: Algorithm, mix: Mix) -> (f64, f64) {
    let of_one = |seed| {
        let mut packing = Packing::new(algorithm, mix, MACHINES, seed);
        packing.fill_to(50.0).unwrap();
        (packing.ratio(), packing.fill().unwrap())
    };
    let all: Vec<(f64, f64)> = SEEDS.map(of_one).collect();
    let mean = |one: fn(&(f64, f64)) -> f64| all.iter().map(one).sum::<f64>() / all.len() as f64;
    (mean(|figures| figures.0), mean(|figures| figures.1))
}

#[test]
fn easy_sizes_pack_within_ten_percent_of_optimal() {
    let ((ratio, full), (baseline, baseline_full)) =
        (measure(Algorithm::Production, EASY), measure(BASELINE, EASY));
    assert!(ratio <= 1.1 && ratio <= baseline, "{ratio}, baseline {baseline}");
    assert!(full >= baseline_full, "{full} %, baseline {baseline_full} %");
}

#[test]
fn hard_sizes_pack_at_least_as_well_as_sampling() {
    let ((ratio, full), (baseline, baseline_full)) =
        (measure(Algorithm::Production, HARD), measure(BASELINE, HARD));
    assert!(ratio <= baseline, "{ratio}, baseline {baseline}");
    assert!(full >= baseline_full, "{full} %, baseline {baseline_full} %");
}

#[test]
fn memory_heavy_sizes_open_no_nodes_for_balance() {
    let ((ratio, full), (baseline, baseline_full)) =
        (measure(Algorithm::Production, LOPSIDED), measure(BASELINE, LOPSIDED));
    assert!(ratio <= 1.05 && ratio <= baseline, "{ratio}, baseline {baseline}");
    assert!(full >= baseline_full - 0.1, "{full} %, baseline {baseline_full} %");
}

#[test]
fn spread_skew_is_at_most_one() {
    let mut packing = Packing::new(Algorithm::Production, HARD, MACHINES, 1);
    packing.fill_to(50.0).unwrap();
    assert!(packing.skew(60).unwrap() <= 1);
}

#[test]
fn same_seed_gives_same_result() {
    let ratio = || {
        let mut packing = Packing::new(Algorithm::Production, HARD, 25, 7);
        packing.fill_to(50.0).unwrap();
        packing.churn(1).unwrap();
        packing.ratio().to_bits()
    };
    assert_eq!(ratio(), ratio());
}
