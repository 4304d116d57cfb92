use super::Servers;

#[test]
fn server_that_joins_itself_forms_a_cluster_of_one() {
    let mut servers = Servers::prepare(2);
    let own = servers.addrs[0].clone();
    let join = format!("{own},{},{own}", own.replace("127.0.0.1", "localhost"));
    servers.start_server_with(0, &["--join", &join]);
    servers.wait_for_log(0, "--join lists only this server: add --bootstrap-expect 1");
    for _ in 0..2 {
        servers.kill(0);
        servers.start_server_with(0, &["--join", &join, "--bootstrap-expect", "1"]);
        servers.wait_for_voters(0, 1);
    }
    servers.start_server_with(1, &["--join", &own]);
    servers.wait_for_voters(0, 2);
}

#[test]
fn single_expected_server_joins_a_cluster_that_was_unreachable() {
    let mut servers = Servers::prepare(2);
    let both = servers.addrs.join(",");
    servers.start_server_with(0, &["--join", &both, "--bootstrap-expect", "1"]);
    servers.wait_for_log(0, "may belong to an existing cluster");
    servers.start_server_with(1, &[]);
    servers.wait_for_voters(0, 2);
}
