//! The README's three commands, from a laptop with the same build of the CLI as a Mac.

mod networks;
mod world;

use std::fs;
use std::time::Duration;

use faults::cluster::LONG_TIMEOUT;
use faults::ingress::Pebble;
use faults::net::address;
use support::paths::repository;
use support::wait::until;

use self::world::World;

const DOCKERFILE: &str = r#"FROM django
COPY shop.py /
EXPOSE 8000
CMD ["python3", "-m", "gunicorn", "--bind", "0.0.0.0:8000", "shop"]
"#;

const DATABASE: &str = "name: db\nnode: c\nbuild: {dockerfile_inline: 'FROM postgres:17'}\nports: {sql: {to: 5432}}\n\
                        services: [{port: sql}]\nsecrets: [{name: db-password, env: POSTGRES_PASSWORD}]\n";

fn write_application(world: &World) {
    let images = format!(
        "{}
        begin /usr/bin/python3 /usr/lib/python3/dist-packages/psycopg2/*.so /usr/lib/python3.11/lib-dynload/*.so
        cp -r --parents /usr/lib/python3.11 /usr/lib/python3/dist-packages/{{asgiref,django,gunicorn,pkg_resources,psycopg2,pytz,sqlparse}} .
        mkdir -p usr/share/zoneinfo && cp /usr/share/zoneinfo/{{tzdata.zi,*.tab}} usr/share/zoneinfo/
        finish django 'ENV PATH=/bin:/usr/bin'",
        include_str!("../tutorial/base-images.sh")
    );
    fs::write(world.laptop.path("/root/images.sh"), images).expect("writable");
    world.laptop.run_ok("bash -e /root/images.sh");

    let ca = fs::read_to_string(world.outside.file("pebble.crt")).expect("readable");
    let files = [
        ("Dockerfile", DOCKERFILE),
        ("shop.py", include_str!("shop.py")),
        ("db.yml", DATABASE),
        (".env", "DB_PASSWORD=s3cret"),
        ("pebble.crt", &ca),
    ];
    for (name, text) in files {
        fs::write(world.laptop.path("/home/ops/shop").join(name), text).expect("writable");
    }
}

fn wait_for_page(world: &World, path: &str, expected: &str) {
    let (ca, host) = (world.outside.file("site.crt"), address(3));
    let request = format!(
        "curl -sS -m 30 --cacert {ca} --connect-to ::{host}: https://shop.example.com{path} 2>&1 || true"
    );
    until(LONG_TIMEOUT, expected, || {
        let page = world.outside.net.admin_netns().sh(&request);
        if page == expected { Ok(()) } else { Err(page) }
    });
}

fn run_the_three_commands(world: &World) {
    let readme = fs::read_to_string(repository().join("README.md")).expect("readable");
    let commands: Vec<&str> =
        readme.lines().skip_while(|line| !line.starts_with("minijob up --ssh")).take(3).collect();

    let refused = world.type_in(&commands[0].replace("ops@c", "ops@c,nobody@d"));
    assert!(refused.code == 1 && refused.stdout.contains("nobody@d"));
    assert!(!world.hosts[0].path("/usr/local/bin/minijob").exists(), "all hosts are checked first");

    assert!(world.type_ok(commands[0]).contains("password manager"));
    assert_eq!(world.type_ok(commands[0]).matches("up to date").count(), 3);
    assert!(world.type_ok("minijob context list").contains("ssh://ops@a/"));

    world.type_ok(&format!("minijob ingress enable {}", Pebble::flags("./")));
    world.type_ok(&commands[1..].join("\n"));
    wait_for_page(world, "/", "first edition");
}

fn add_a_database(world: &World) {
    world.type_ok("minijob secret import .env; minijob run db.yml; sed -i 's/^# secrets/secrets/' shop.yml; minijob run shop.yml");
    wait_for_page(world, "/order", "order 1");

    let rows = world.type_ok(
        "minijob port-forward db.default.internal 5432 >forward.log 2>&1 & trap 'kill $!' EXIT
        until [ -s forward.log ]; do sleep 1; done
        PGPASSWORD=s3cret psql -h 127.0.0.1 -U postgres -Atc 'select count(*) from orders'",
    );
    assert_eq!(rows.trim(), "1");
}

fn upgrade_and_add_a_host(world: &World) {
    let containers = || {
        Vec::from_iter(world.hosts[..3].iter().map(|host| host.run_ok("pgrep -o -f '[g]unicorn' || true")))
    };
    let before = containers();

    world.download_release(2);
    let command = "minijob up --ssh ops@a,ops@b,ops@c,ops@d";
    assert!(world.type_in(command).stdout.contains("--yes"));
    let output = world.type_ok(&format!("{command} --yes"));
    assert!(output.matches("restarting").count() == 3 && output.contains("3 servers and 4 nodes"));
    assert_eq!(containers(), before, "no task may restart");
}

#[test]
#[ignore = "ten minutes: tests/run --long laptop"]
fn site_from_a_dockerfile_survives_its_laptop_and_a_host() {
    let mut world = World::create(4);
    Pebble::start_for(&world.outside, 3, Duration::from_hours(90 * 24)).add_record("shop.example.com");
    world.laptop.run_ok("iptables -A OUTPUT -p tcp --dport 4650 -j DROP");
    write_application(&world);

    run_the_three_commands(&world);
    add_a_database(&world);
    upgrade_and_add_a_host(&world);
    assert!(world.type_ok("sed -i s/first/second/ shop.py; minijob run shop.yml").contains("(0.1 MB sent)"));
    wait_for_page(&world, "/", "second edition");

    world.laptop.cut_power();
    let runs_shop = |number: &usize| world.hosts[*number].run_ok("docker ps").contains("shop");
    let lost = [0, 1, 3].into_iter().find(runs_shop).expect("one copy is not beside the database");
    world.hosts[lost].cut_power();

    let survivor = &world.hosts[2];
    until(LONG_TIMEOUT, "the copy is replaced", || {
        let status = survivor.run("minijob events --json | grep node_lost >&2 && minijob status shop --json");
        if status.code == 0 && status.json()["healthy"] == 2 { Ok(()) } else { Err(format!("{status:?}")) }
    });
    survivor.run_ok("minijob rollback shop");
    wait_for_page(&world, "/", "first edition");
    wait_for_page(&world, "/order", "order 2");
}
