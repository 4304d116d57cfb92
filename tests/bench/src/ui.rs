//! The web UI on a large cluster: the size of the first load, the time to render each page, and the cost of open pages.

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::{http, job};

use crate::report::{self, Row};
use crate::schedules::{JOBS_PER_FILE, cpu_seconds};
use crate::{Options, Result, wait};

const JOBS: usize = 1000;
const NODES: usize = 100;
const OPEN_PAGES: usize = 50;
/// Long enough to include the updates that repeat once a minute.
const IDLE_TIME: Duration = Duration::from_secs(120);
const TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) fn run(options: &Options) -> Result<()> {
    let cluster = &start(options)?;
    let mut rows = vec![Row::of("first load, with styles and scripts".into(), "kB", &[first_load(cluster)?])];
    let pages = pages(cluster)?;
    rows.push(idle_cpu(cluster, options, "no open page")?);
    for path in &pages {
        let mut row = Row::new(format!("`{path}`, {} kB", get(cluster, path)?.len().div_ceil(1000)), "ms");
        for _ in 0..options.rounds {
            let start = Instant::now();
            get(cluster, path)?;
            row.add(start.elapsed().as_secs_f64() * 1e3);
        }
        rows.push(row);
    }
    let mut readers = Vec::new();
    let open = pages.iter().cycle().take(OPEN_PAGES);
    // A log page has a second stream for its lines.
    let lines = open.clone().filter(|path| path.ends_with("/logs")).map(|path| format!("{path}/stream"));
    for path in open.cloned().chain(lines) {
        let mut stream = follow(cluster, &path)?;
        // The thread ends with the server.
        readers.push((path, std::thread::spawn(move || io::copy(&mut stream, &mut io::sink()))));
    }
    let open = format!("{OPEN_PAGES} open pages");
    rows.push(idle_cpu(cluster, options, &open)?);
    rows.push(update_delay(cluster, options, &open)?);
    if let Some((path, _)) = readers.iter().find(|(_, reader)| reader.is_finished()) {
        return Err(format!("the updates of {path} have ended").into());
    }
    report::print(&rows);
    Ok(())
}

/// Starts a real agent for each node, and waits until all jobs are healthy.
fn start(options: &Options) -> Result<Cluster> {
    let mut cluster = Cluster::start_with_long_timeout(0);
    for number in 0..options.size(NODES) {
        cluster.add_agent_with(&["--failure-domain", &format!("rack{}", number % 5)]);
        cluster.wait_for_nodes(number + 1);
    }
    let job = |number| job::shell(&format!("job{number}"), 1, "echo ready; exec sleep 100000");
    for some in (0..options.size(JOBS)).map(job).collect::<Vec<_>>().chunks(JOBS_PER_FILE) {
        cluster.submit(&some.join("---\n"));
    }
    wait::until(TIMEOUT, || {
        let jobs = cluster.http("/v1/jobs")?;
        let other = jobs["items"].as_array().ok_or("no jobs")?.iter().find(|it| it["health"] != "healthy");
        other.map_or(Ok(()), |job| Err(format!("a job is not healthy: {job}").into()))
    })?;
    cluster.submit(&job::with("report", "batch", 1, "echo done", "parameters: {}"));
    let run = cluster.run(&["trigger", "report", "--wait"]);
    if run.code == 0 { Ok(cluster) } else { Err(run.stderr.into()) }
}

/// Returns the path of one page of each kind.
fn pages(cluster: &Cluster) -> Result<Vec<String>> {
    let status = cluster.status("job0")?;
    let alloc = format!("/allocs/{}", status["allocs"][0]["id"].as_str().ok_or("no allocation")?);
    let others = ["", "/jobs", "/nodes", "/nodes/n0", &alloc, "/alerts", "/cluster", "/cluster/audit"];
    let others = others.into_iter().chain(["/jobs/default/report/runs"]);
    let tabs = ["", "/logs", "/events", "/versions", "/definition", "/edit"];
    let tabs = tabs.map(|tab| format!("/ui/jobs/default/job0{tab}"));
    Ok(others.map(|path| format!("/ui{path}")).chain(tabs).collect())
}

pub(crate) fn get(cluster: &Cluster, path: &str) -> Result<String> {
    let response = http::request(cluster.addr(), &format!("GET {path}"), &cluster.token(), "", TIMEOUT)?;
    if response.status == 200 { Ok(response.body) } else { Err(format!("{path}: {response:?}").into()) }
}

/// Returns the size in kB of the overview and of all files that it links to or imports.
fn first_load(cluster: &Cluster) -> Result<f64> {
    let (mut pending, mut seen, mut bytes) = (vec!["/ui".to_owned()], BTreeSet::new(), 0);
    while let Some(path) = pending.pop() {
        let text = get(cluster, &path)?;
        bytes += text.len();
        let names = text.split('"').filter_map(|it| it.strip_prefix("/ui/assets/").or(it.strip_prefix("./")));
        pending.extend(names.map(|name| format!("/ui/assets/{name}")).filter(|it| seen.insert(it.clone())));
    }
    Ok(bytes as f64 / 1e3)
}

/// Requests the live updates of a page, and reads them up to the first event.
fn follow(cluster: &Cluster, path: &str) -> Result<BufReader<TcpStream>> {
    let (addr, token) = (cluster.addr(), cluster.token());
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let headers = format!("Host: {addr}\r\nAuthorization: Bearer {token}\r\nAccept: text/event-stream");
    stream.write_all(format!("GET {path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())?;
    let mut stream = BufReader::new(stream);
    read_until(&mut stream, "data:").map_err(|error| format!("{path}: {error}"))?;
    Ok(stream)
}

fn read_until(stream: &mut BufReader<TcpStream>, text: &str) -> Result<()> {
    let start = Instant::now();
    for line in stream.lines().take_while(|_| start.elapsed() < TIMEOUT && !wait::is_interrupted()) {
        if line?.contains(text) {
            return Ok(());
        }
    }
    Err(format!("no event contains `{text}`").into())
}

fn idle_cpu(cluster: &Cluster, options: &Options, name: &str) -> Result<Row> {
    wait::sleep(options.duration(Duration::from_secs(30)))?;
    let (start, before) = (Instant::now(), cpu_seconds(cluster.server_pid())?);
    wait::sleep(options.duration(IDLE_TIME))?;
    let share = (cpu_seconds(cluster.server_pid())? - before) / start.elapsed().as_secs_f64();
    Ok(Row::of(format!("{name}: leader's CPU time"), "% of a core", &[share * 100.0]))
}

/// Measures how soon an open list of jobs shows a new job. The time includes the CLI and the commit.
fn update_delay(cluster: &Cluster, options: &Options, name: &str) -> Result<Row> {
    let mut stream = follow(cluster, "/ui/jobs?q=new")?;
    let mut row = Row::new(format!("{name}: `minijob run` until the list shows the job"), "ms");
    for round in 0..options.rounds {
        wait::sleep(Duration::from_secs(3))?;
        let (start, name) = (Instant::now(), format!("new{round}"));
        cluster.submit(&job::shell(&name, 1, "exec sleep 100000"));
        read_until(&mut stream, &name)?;
        row.add(start.elapsed().as_secs_f64() * 1e3);
    }
    Ok(row)
}
