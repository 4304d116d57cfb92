//! Benchmarks that drive the `minijob` binary through its CLI and print Markdown tables. Start them with `tests/bench/run`.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

mod alerts;
mod consul;
mod containers;
mod history;
mod images;
mod ingress;
mod names;
mod nomad;
mod report;
mod restart;
mod schedules;
mod task;
mod ui;
mod volumes;
mod wait;

use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use clap::builder::{PossibleValue, PossibleValuesParser};

type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;
type Benchmark = fn(&Options) -> Result<()>;

const BENCHMARKS: &[(&str, &str, Benchmark)] = &[
    ("nomad", "Start times, failover times and memory use, compared with Nomad", nomad::run),
    ("deployments", "Failed requests during deployments, compared with Nomad", nomad::deployments::run),
    ("restart", "Time to restart a crashed task", restart::run),
    ("containers", "Time to start containers, compared with Docker alone", containers::run),
    ("images", "Deployment of a 500 MB image with `build`, compared with a registry", images::run),
    ("consul", "Time to register and deregister a service in Consul", consul::run),
    ("names", "Failed connections, speed and scale of service names, compared with HAProxy", names::run),
    ("ingress", "Speed and memory of HTTPS routes, compared with Traefik, Caddy and nginx", ingress::speed),
    ("routes", "Failed requests to routes during deployments", ingress::deployments),
    ("uploads", "Memory of the ingress during 1,000 slow uploads", ingress::uploads),
    ("alerts", "Time from a crash to its notification", alerts::run),
    ("schedules", "Start delay of scheduled runs, and CPU time of idle schedules", schedules::run),
    ("runs", "Memory use after many runs of one job", schedules::memory),
    ("history", "Cost of the usage history, and speed of charts and of the log search", history::run),
    ("volumes", "Move of a 2 GB database, compared with rsync and with a restart", volumes::run),
    ("ui", "Size and rendering time of the web UI's pages, and CPU time of open pages", ui::run),
];

/// Measure the minijob binary that MINIJOB_BIN names
#[derive(Debug, Parser)]
#[command(bin_name = "tests/bench/run")]
struct Options {
    /// Benchmarks to run
    #[arg(default_value = "all", value_parser = benchmark_names())]
    benchmarks: Vec<String>,
    /// Measure only these parts of the benchmarks `nomad` and `names`
    #[arg(long, value_name = "PART,..", value_delimiter = ',', value_parser = part_names())]
    only: Vec<String>,
    /// Repeat each short measurement this many times
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Start this many runs in the benchmark `runs`
    #[arg(long, default_value_t = 100_000)]
    runs: usize,
    /// Start this many nodes in the part `names-scale`
    #[arg(long, default_value_t = 100)]
    nodes: usize,
    /// Use a tenth of the tasks and of the waiting time, to check that a benchmark works
    #[arg(long)]
    quick: bool,
}

impl Options {
    /// Returns `full`, or a tenth of it with `--quick`.
    fn size(&self, full: usize) -> usize {
        if self.quick { full.div_ceil(10) } else { full }
    }

    /// Returns `full`, or a tenth of it with `--quick`.
    fn duration(&self, full: std::time::Duration) -> std::time::Duration {
        if self.quick { full / 10 } else { full }
    }
}

fn part_names() -> Vec<&'static str> {
    nomad::scenario_names().into_iter().chain(names::PARTS.map(|(name, _)| name)).collect()
}

fn benchmark_names() -> PossibleValuesParser {
    let names = BENCHMARKS.iter().map(|(name, help, _)| PossibleValue::new(name).help(help));
    PossibleValuesParser::new(names.chain([PossibleValue::new("all")]))
}

fn main() -> Result<ExitCode> {
    let options = Options::parse();
    wait::catch_signals()?;
    let mut code = ExitCode::SUCCESS;
    for (name, _, run) in BENCHMARKS {
        if !options.benchmarks.iter().any(|selected| selected == name || selected == "all") {
            continue;
        }
        println!("## {name}\n");
        let start = Instant::now();
        if let Err(error) = run(&options) {
            eprintln!("error: {error}");
            code = ExitCode::FAILURE;
        }
        if wait::is_interrupted() {
            return Ok(ExitCode::from(130));
        }
        println!("\nFinished in {:.0} s.\n", start.elapsed().as_secs_f64());
    }
    Ok(code)
}
