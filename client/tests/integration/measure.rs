//! Prints the executor's resource use. Run it as root with
//! `cargo test -p client --test integration measure -- --ignored --nocapture`.

#![allow(clippy::print_stdout, reason = "measurements print their results")]

use std::fs;
use std::time::{Duration, Instant};

use client::drivers::{Driver, Program, StartSpec};

use crate::support::{self, Host};

fn pss_kb(pid: u32) -> u64 {
    let rollup = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
    rollup
        .lines()
        .find_map(|line| line.strip_prefix("Pss:")?.split_whitespace().next()?.parse().ok())
        .unwrap()
}

fn cpu_ms(pid: u32) -> u64 {
    let stat = procfs::process::Process::new(pid as i32).unwrap().stat().unwrap();
    (stat.utime + stat.stime) * 1000 / procfs::ticks_per_second()
}

fn sleeper(host: &Host) -> StartSpec {
    let program = Program::Command("/bin/sleep".into());
    StartSpec { program, args: vec!["100000".into()], ..host.script("") }
}

#[tokio::test]
#[ignore = "a measurement without assertions"]
async fn start_latency_and_density() {
    for cgroups in ["v2", "v1", "off"] {
        let host = Host::new(cgroups);
        let driver = host.connect();
        let (before, threads) = (
            [pss_kb(host.executor), pss_kb(host.reaper)],
            fs::read_dir(format!("/proc/{}/task", host.executor)),
        );
        let mut latencies = Vec::new();
        let started = Instant::now();
        let cpu = cpu_ms(host.executor);
        for _ in 0..1000 {
            let one = Instant::now();
            driver.start(sleeper(&host)).await.unwrap().unwrap();
            latencies.push(one.elapsed());
        }
        let all = started.elapsed();
        latencies.sort();
        let after = [pss_kb(host.executor), pss_kb(host.reaper)];
        println!(
            "{cgroups}: start p50 {:?} p99 {:?} max {:?}, 1000 in {all:?}, executor cpu {} ms, threads {}",
            latencies[500],
            latencies[990],
            latencies[999],
            cpu_ms(host.executor) - cpu,
            threads.unwrap().count(),
        );
        println!(
            "{cgroups}: PSS executor {} -> {} kB, reaper {} -> {} kB",
            before[0], after[0], before[1], after[1]
        );
        let (cpu, idle) = (cpu_ms(host.executor) + cpu_ms(host.reaper), Duration::from_secs(5));
        tokio::time::sleep(idle).await;
        println!("{cgroups}: idle cpu {} ms in {idle:?}", cpu_ms(host.executor) + cpu_ms(host.reaper) - cpu);
        drop(driver);
        let started = Instant::now();
        let host = host.restart_agent();
        let ensured = started.elapsed();
        let known = host.connect().list().await.unwrap().len();
        println!(
            "{cgroups}: reattached {known} in {:?}, including {ensured:?} for the agent's start",
            started.elapsed()
        );
        support::kill(host.executor);
        let started = Instant::now();
        let known = host.connect().list().await.unwrap().len();
        println!("{cgroups}: {known} after the executor's death in {:?}", started.elapsed());
        let driver = host.connect();
        let started = Instant::now();
        for known in driver.list().await.unwrap() {
            driver.stop(known.id, libc::SIGTERM, Duration::from_secs(5)).await.unwrap().unwrap();
        }
        let mut ends = driver.exits();
        for _ in 0..1000 {
            ends.next().await.unwrap();
        }
        println!("{cgroups}: 1000 stopped and ended in {:?}", started.elapsed());
        for known in driver.list().await.unwrap() {
            driver.collect(known.id).await.unwrap().unwrap();
        }
    }
}

#[tokio::test]
#[ignore = "a measurement without assertions"]
async fn start_latency_next_to_a_noisy_task() {
    let host = Host::new("auto");
    let driver = host.connect();
    let mut noisy = StartSpec {
        args: vec!["-c".into(), "exec yes 0123456789012345678901234567890".into()],
        ..host.script("")
    };
    noisy.logs = executor::logs::Policy { files: 3, file_bytes: 10 << 20 };
    let read = |pid: u32| -> u64 {
        let io = fs::read_to_string(format!("/proc/{pid}/io")).unwrap();
        io.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok()).unwrap()
    };
    driver.start(noisy).await.unwrap().unwrap();
    let (started, bytes, cpu) = (Instant::now(), read(host.executor), cpu_ms(host.executor));
    let mut latencies = Vec::new();
    while started.elapsed() < Duration::from_secs(5) {
        let one = Instant::now();
        driver.start(sleeper(&host)).await.unwrap().unwrap();
        latencies.push(one.elapsed());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let rate = (read(host.executor) - bytes) as f64 / started.elapsed().as_secs_f64() / 1e6;
    latencies.sort();
    println!(
        "noisy task: {rate:.0} MB/s, executor cpu {} ms in 5 s, start of other tasks p50 {:?} max {:?}, executor PSS {} kB",
        cpu_ms(host.executor) - cpu,
        latencies[latencies.len() / 2],
        latencies.last().unwrap(),
        pss_kb(host.executor)
    );
}
