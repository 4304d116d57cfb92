//! Runs `docs/tutorial.md` from the Debian package, on three machines with systemd and Docker.
//!
//! Only the addresses differ from the text, and `ingress enable` names Pebble instead of Let's Encrypt.

mod document;
mod recovery;
mod world;

use std::fs;

use faults::cluster::LONG_TIMEOUT;
use faults::ingress::Pebble;
use faults::net::address;
use serde_json::json;
use support::command::CommandOutput;
use support::wait::until;

use self::world::World;

const PROD: &str = "shop.example.com";
const STAGING: &str = "staging.example.com";

fn follow_tutorial(world: &World) {
    let save = |name: &str, text: &str| fs::write(world.outside.file(name), text).expect("writable");
    for (name, text) in document::blocks("yaml") {
        save(&name, &text);
    }
    for (place, commands) in document::blocks("sh") {
        let machines = match place.as_str() {
            "On each machine" => 0..3,
            "On s1" => 0..1,
            "In CI" => {
                save("pipeline", &commands);
                assert_eq!(run_pipeline(world, "1").code, 0);
                continue;
            }
            _ => panic!("unknown place: {place}"),
        };
        let commands = commands.replace("ingress enable", &format!("ingress enable {}", Pebble::flags("./")));
        for (machine, line) in machines.flat_map(|machine| commands.lines().map(move |line| (machine, line)))
        {
            if machine == 1 && line.contains("minijob up") {
                try_a_wrong_key(world, machine, line);
            }

            let output = world.type_on(machine, line);
            if line.contains("minijob init") {
                world.configure_recipe();
            } else if line.contains("token create") {
                save("token", output.lines().find(|line| line.starts_with("mjt_")).expect("a token"));
                // Only this test's requests with curl need the file.
                save("ca.pem", &world.type_on(machine, "sudo cat /var/lib/minijob/server/ca.pem"));
            } else if line.ends_with("doctor") {
                assert!(output.lines().all(|line| line.starts_with("ok ")), "{output}");
            }
        }
    }
}

fn try_a_wrong_key(world: &World, machine: usize, up: &str) {
    let up = up.replace("cluster.key", "wrong.key");
    let refused = world.type_on(machine, &format!("minijob operator key wrong.key && ! {up}"));
    assert!(refused.contains("cluster key mismatch"), "{refused}");
}

fn run_pipeline(world: &World, tag: &str) -> CommandOutput {
    let output = world.run_outside(&format!(
        "MINIJOB_TOKEN=$(cat token) IMAGE=registry.example.com/shop:{tag} timeout 300 sh -ex pipeline 2>&1"
    ));
    eprintln!("{}", output.stdout);
    output
}

fn wait_for(text: &str, read: impl Fn() -> String) {
    until(LONG_TIMEOUT, text, || {
        let found = read();
        if found.contains(text) { Ok(()) } else { Err(found) }
    });
}

/// The tutorial says to delete the key from the home directories.
fn repeat_up_without_the_key_file(world: &World) {
    let up = format!("sudo minijob up --join {},{},{}", address(1), address(2), address(3));
    let refused = world.type_on(1, &format!("rm cluster.key && ! {up} --key-file cluster.key"));
    assert!(refused.contains("omit --key-file"), "{refused}");
    assert!(world.type_on(1, &up).contains("is already up"));
}

fn deploy_under_load(world: &World) {
    std::thread::scope(|scope| {
        let pipelines = scope.spawn(|| [run_pipeline(world, "2"), run_pipeline(world, "broken")]);
        for machine in (0..3).cycle().take_while(|_| !pipelines.is_finished()) {
            assert_eq!(world.request(machine, "GET", PROD), "1 orders, 1 shipped");
        }
        let [good, broken] = pipelines.join().expect("no panic");
        assert_eq!((good.code, broken.code), (0, 1));
        assert!(!broken.stdout.contains("env=prod"), "the broken version has reached production");
    });
}

/// A CI runner without the CLI submits the same file, and waits for the outcome.
fn deploy_with_curl(world: &World) {
    let curl = |path: &str, options: &str| {
        let login = r#"--cacert ca.pem -H "Authorization: Bearer $(cat token)""#;
        world
            .run_outside(&format!("curl -sS {login} {options} 'https://{}:4650/v1/{path}'", address(1)))
            .json()
    };

    let job_file = fs::read_to_string(world.outside.file("shop.yml")).expect("readable");
    let variables = json!({"env": "staging", "host": STAGING, "image": "registry.example.com/shop:1"});
    let request = json!({"job_file": job_file, "variables": variables});
    fs::write(world.outside.file("request.json"), request.to_string()).expect("writable");

    let submitted = curl("jobs", "--json @request.json");
    let shop = &submitted["items"][0];
    assert_eq!(shop["changed"], true, "{submitted}");

    let outcome =
        curl(&format!("jobs/shop/deployment?namespace=staging&version={}&wait=5m", shop["version"]), "");
    assert_eq!(outcome["status"], "successful", "{outcome}");
}

#[test]
#[ignore = "20 minutes: tests/run --long tutorial"]
fn tutorial_works_as_written() {
    let mut world = World::create();
    follow_tutorial(&world);
    wait_for("GET /ping/abc", || world.webhook.logs());
    world.key = world.machines[0].run_ok("cat /etc/minijob/cluster.key");
    repeat_up_without_the_key_file(&world);
    assert_eq!(world.request(0, "POST", PROD), "order 1");
    wait_for("1 orders, 1 shipped", || world.request(1, "GET", PROD));
    assert_eq!(world.request(2, "GET", STAGING), "0 orders, 0 shipped");
    deploy_under_load(&world);
    deploy_with_curl(&world);

    recovery::restore_data(&mut world);
    recovery::replace_hosts(&mut world);
    recovery::rebuild_cluster(&mut world);
    recovery::deploy_rebuilt_image(&world);
}
