use std::time::{Duration, Instant};

use faults::cluster::{Cluster, LONG_TIMEOUT};
use support::wait::until;

/// Indexes among the ten hosts. The last four hosts form one rack.
const VANISHING: [usize; 4] = [3, 4, 5, 6];
const RACK: [usize; 4] = [6, 7, 8, 9];
const ALL: usize = 20;

/// Four of ten hosts, from several failure domains, fail at once. Rescheduling pauses, `status` shows a
/// warning, and tasks on returning hosts keep running. An operator can resume rescheduling. The loss of one
/// whole failure domain is rescheduled immediately.
#[test]
fn mass_node_loss_pauses_rescheduling_until_return_or_resume() {
    let mut cluster = Cluster::new(10, 3);
    for number in RACK {
        let rack = ("MINIJOB_FAILURE_DOMAIN".to_owned(), "rack".to_owned());
        cluster.hosts[number].environment.push(rack);
    }
    cluster.bootstrap();
    // Allocations are spread by failure domain first, so the rack gets fewer than its share by host count.
    cluster.serve("web", ALL as u32);
    let before = cluster.task_pids();

    // Simulate a switch failure: the hosts keep running but are unreachable.
    for number in VANISHING {
        cluster.net.set_connected(number, false);
    }
    wait_for_reschedule_pause(&cluster);
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(cluster.task_pids(), before, "no allocation may be rescheduled");
    for number in VANISHING {
        cluster.net.set_connected(number, true);
    }
    cluster.wait_for_nodes(10);
    let all_hosts: Vec<usize> = (0..10).collect();
    cluster.wait_settled("web", &all_hosts, ALL);
    assert_eq!(cluster.task_pids(), before, "no task may restart when the hosts return");
    until(LONG_TIMEOUT, "the pause ends because no lost allocations remain", || match warnings(&cluster) {
        text if text.is_empty() => Ok(()),
        text => Err(text),
    });

    // This time the hosts really fail.
    VANISHING.into_iter().for_each(|number| cluster.kill_host(number));
    wait_for_reschedule_pause(&cluster);
    let remaining = cluster.task_pids().len();
    assert!(remaining < ALL, "{remaining}");
    // The pause is recorded before the node loss that caused it, so wait for the job's status.
    until(LONG_TIMEOUT, "the job status explains the pause", || {
        match cluster.run(&["status", "web"]).stdout {
            text if text.contains("lost together with 3 others") => Ok(()),
            text => Err(text),
        }
    });
    let output = cluster.run(&["operator", "reschedule", "resume"]);
    assert_eq!(
        (output.code, output.stdout.contains("replacing the lost allocations")),
        (0, true),
        "{output:?}"
    );
    let others = [0, 1, 2, 7, 8, 9];
    cluster.wait_settled_elsewhere("web", &others, ALL);
    let again = cluster.run(&["operator", "reschedule", "resume"]);
    assert_eq!((again.code, again.stdout.contains("nothing changed")), (0, true), "{again:?}");

    for number in VANISHING {
        cluster.power_on(number);
        cluster.start_agent(number);
    }
    cluster.wait_for_nodes(10);
    cluster.wait_settled("web", &all_hosts, ALL);

    // Four of ten hosts fail again, but all in the same rack.
    let died = Instant::now();
    RACK.into_iter().for_each(|number| cluster.kill_host(number));
    cluster.wait_settled_elsewhere("web", &[0, 1, 2, 3, 4, 5], ALL);
    println!("the rack's allocations were rescheduled after {:?}", died.elapsed());
    assert!(died.elapsed() < Duration::from_secs(45), "{:?}", died.elapsed());
    assert_eq!(warnings(&cluster), "");
}

/// Waits until `status` warns about the mass loss, and checks the event.
fn wait_for_reschedule_pause(cluster: &Cluster) {
    until(LONG_TIMEOUT, "rescheduling is paused", || match warnings(cluster) {
        text if text.contains("4 of 10 nodes were lost at once") => Ok(()),
        text => Err(text),
    });
    let events = cluster.run(&["events"]).stdout;
    assert!(events.contains("4 of 10 nodes are not responding (n3, n4, n5, n6)"), "{events}");
}

/// Returns the mass loss warnings in the output of `status`.
fn warnings(cluster: &Cluster) -> String {
    let status = cluster.run(&["status"]).stdout;
    status.lines().filter(|line| line.contains("lost at once")).collect()
}
