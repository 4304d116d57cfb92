//! The process driver passes the driver conformance tests in every cgroup mode.

use client::drivers::testing::conformance;

use crate::support::Host;

test_cgroup_modes!(process_driver: v2, v1, off);
async fn process_driver(cgroups: &'static str) {
    conformance::all(&Host::new(cgroups)).await;
}
