//! Tests image pulls and image garbage collection against a real Docker daemon and real registries.

use std::path::Path;
use std::time::Duration;

use bollard::{API_DEFAULT_VERSION, Docker};
use client::drivers::docker::images::{Config, ImageError, Images, Progress, PullRequest};
use client::node::disk_usage::DiskUsage;
use proto::model::{Auth, ImageName};
use proto::time::{Timestamp, now};
use serde_json::{Value, json};
use support::disk::{Disk, with_own_mounts};
use support::docker::{DockerDaemon, PASSWORD, Registry, USER};

const DAY: Duration = Duration::from_hours(24);

async fn client(docker: &DockerDaemon) -> Docker {
    let socket = docker.socket().display().to_string();
    let client = Docker::connect_with_unix(&socket, 120, API_DEFAULT_VERSION).expect("a path");
    client.negotiate_version().await.expect("Docker responds")
}

fn pull_request(name: &str) -> PullRequest {
    PullRequest { name: ImageName::parse(name).expect("a name"), platform: None, auth: None }
}

/// Pushes a new image to a registry and removes it from the Docker daemon.
fn publish(docker: &DockerDaemon, registry: &Registry, name: &str) -> (String, String) {
    let local = format!("made-for-{name}");
    docker.image(&local, &json!({ "Labels": { "name": name } }));
    let pushed = registry.push(docker, &local, name);
    docker.remove_image(&local);
    pushed
}

fn has_image(docker: &DockerDaemon, name: &str) -> bool {
    docker.call(&format!("GET /images/{name}/json"), &Value::Null).is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_share_one_pull() {
    let (docker, dir) = (DockerDaemon::shared(), tempfile::tempdir().expect("a temporary directory"));
    let registry = Registry::start(docker, false);
    let (name, digest) = publish(docker, &registry, "crowd:1");
    let (client, images) = (client(docker).await, Images::new(Config::new(dir.path())));

    let pulls: Vec<_> = (0..20).map(|_| images.pull(&client, pull_request(&name))).collect();
    let progress = pulls[0].progress();
    let pulled = futures::future::join_all(pulls.into_iter().map(|pull| pull.outcome())).await;
    for outcome in pulled {
        let outcome = outcome.expect("the pull succeeds");
        assert_eq!((outcome.digest.as_deref(), outcome.is_new), (Some(digest.as_str()), true));
    }
    let Progress { layers_done, layers, bytes_done, bytes, .. } = *progress.borrow();
    assert_eq!((layers_done, layers), (1, 1), "the only layer is complete");
    assert_eq!(bytes_done, bytes);

    // Two events would not parse as one JSON document, so this also checks that there was only one pull.
    let filters = json!({ "event": ["pull"], "image": [name] });
    let until = now().0 / 1000 + 1;
    let event = docker.call(&format!("GET /events?since=0&until={until}&filters={filters}"), &Value::Null);
    assert_eq!(event.expect("one pull")["Action"], "pull");

    let again = images.pull(&client, pull_request(&name)).outcome().await.expect("the pull succeeds");
    assert!(!again.is_new, "Docker already has the latest image");
    let exact = pull_request(&format!("{}@{digest}", name.rsplit_once(':').expect("a tag").0));
    images.pull(&client, exact).outcome().await.expect("the pull by digest succeeds");
}

#[tokio::test(flavor = "multi_thread")]
async fn registry_rejections_differ_from_network_errors() {
    let (docker, dir) = (DockerDaemon::shared(), tempfile::tempdir().expect("a temporary directory"));
    let (open, closed) = (Registry::start(docker, false), Registry::start(docker, true));
    let (name, _) = publish(docker, &closed, "secret:1");
    let client = client(docker).await;
    let images = |auth_file: Option<&Path>| {
        let auth_file = auth_file.map(Path::to_owned);
        Images::new(Config { auth_file, stall_timeout: Duration::from_secs(1), ..Config::new(dir.path()) })
    };
    let refused = async |images: &Images, request| {
        images.pull(&client, request).outcome().await.expect_err("the pull fails")
    };

    let missing = refused(&images(None), pull_request(&format!("{}/none:1", open.addr()))).await;
    assert!(
        matches!(&missing, ImageError::Rejected(message) if message.contains("not found")),
        "{missing:?}"
    );
    let anonymous = refused(&images(None), pull_request(&name)).await;
    assert!(
        matches!(&anonymous, ImageError::Rejected(message) if message.contains("no basic auth")),
        "{anonymous:?}"
    );
    let auth = |password: &str| Some(Auth { username: USER.into(), password: password.into() });
    let wrong = refused(&images(None), PullRequest { auth: auth("guess"), ..pull_request(&name) }).await;
    assert!(matches!(&wrong, ImageError::Rejected(message) if message.contains("unauthorized")), "{wrong:?}");

    let file = dir.path().join("registries.json");
    std::fs::write(&file, json!({ "credHelpers": { closed.addr(): "of-nobody" } }).to_string())
        .expect("writable");
    let missing_helper = refused(&images(Some(&file)), pull_request(&name)).await;
    assert!(
        missing_helper.to_string().contains("docker-credential-of-nobody: No such file"),
        "{missing_helper:?}"
    );
    // `minijob:open sesame`
    let entry = json!({ "auths": { closed.addr(): { "auth": "bWluaWpvYjpvcGVuIHNlc2FtZQ==" } } });
    std::fs::write(&file, entry.to_string()).expect("writable");
    assert!(
        images(Some(&file))
            .pull(&client, pull_request(&name))
            .outcome()
            .await
            .expect("the auth file grants access")
            .is_new
    );
    let with_job_auth = PullRequest { auth: auth(PASSWORD), ..pull_request(&name) };
    images(None).pull(&client, with_job_auth).outcome().await.expect("the job's credentials grant access");

    let unreachable = format!("{}/none:1", open.addr());
    drop(open);
    let unreachable = refused(&images(None), pull_request(&unreachable)).await;
    assert!(
        matches!(&unreachable, ImageError::Transient(message) if message.contains("refused")),
        "{unreachable:?}"
    );
    let silent = {
        let _netns = docker.enter();
        std::net::TcpListener::bind("127.0.0.1:0").expect("a port")
    };
    let silent = format!("{}/none:1", silent.local_addr().expect("bound"));
    let silent = refused(&images(None), pull_request(&silent)).await;
    assert!(
        matches!(&silent, ImageError::Transient(message) if message.ends_with("no progress for 1s")),
        "{silent:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn gc_removes_only_unused_images_that_minijob_pulled() {
    let (docker, dir) = (DockerDaemon::shared(), tempfile::tempdir().expect("a temporary directory"));
    let registry = Registry::start(docker, false);
    let client = client(docker).await;
    let [old, used, tagged, theirs] =
        ["old:1", "used:1", "tagged:1", "theirs:1"].map(|name| publish(docker, &registry, name).0);
    docker.pull(&theirs, false).expect("a manual pull succeeds");
    let images = Images::new(Config::new(dir.path()));
    for name in [&old, &used, &tagged, &theirs] {
        images.pull(&client, pull_request(name)).outcome().await.expect("the pull succeeds");
    }
    docker
        .call("POST /containers/create?name=keeps", &json!({ "Image": used, "Cmd": ["true"] }))
        .expect("made");
    docker.call(&format!("POST /images/{tagged}/tag?repo=of-a-person&tag=1"), &Value::Null).expect("tagged");

    let later = |days: u32| Timestamp(now().0 + (DAY * days).as_millis() as u64);
    assert_eq!(images.sweep(&client, later(6)).await.expect("it answers"), Vec::<String>::new());
    // A restarted agent remembers which images it has pulled.
    let images = Images::new(Config::new(dir.path()));
    assert_eq!(images.sweep(&client, later(15)).await.expect("it answers").len(), 1);
    let remaining = [&old, &used, &theirs, "of-a-person:1"].map(|name| has_image(docker, name));
    assert_eq!(remaining, [false, true, true, true]);

    // On a full disk, all images that were not used very recently are removed.
    docker.call("DELETE /containers/keeps", &Value::Null).expect("remove the container");
    let full = Config { disk_usage: DiskUsage::Fake(std::sync::Arc::default()), ..Config::new(dir.path()) };
    let images = Images::new(full);
    assert!(
        images.sweep(&client, later(15)).await.expect("it answers").is_empty(),
        "the image was in use until now"
    );
    assert_eq!(images.sweep(&client, later(16)).await.expect("it answers").len(), 1);
    assert!(!has_image(docker, &used) && has_image(docker, &theirs));
    for name in [theirs.as_str(), "of-a-person:1"] {
        docker.remove_image(name);
    }
}

/// Pushes an image of the given size to a registry and removes it from the Docker daemon.
fn publish_bulky(docker: &DockerDaemon, registry: &Registry, name: &str, megabytes: usize) -> String {
    let root = tempfile::tempdir().expect("a temporary directory");
    let mut noise = std::io::Read::take(
        std::fs::File::open("/dev/urandom").expect("open /dev/urandom"),
        (megabytes << 20) as u64,
    );
    std::io::copy(&mut noise, &mut std::fs::File::create(root.path().join("noise")).expect("writable"))
        .expect("written");
    let local = format!("made-for-{name}");
    docker.image_from_dir(root.path(), &local, &json!({})).expect("it fits");
    let (pushed, _) = registry.push(docker, &local, name);
    docker.remove_image(&local);
    pushed
}

/// On a really full disk, a pull fails with a transient error. It succeeds after unused images have been
/// removed.
#[test]
fn pull_on_full_disk_succeeds_after_gc() {
    with_own_mounts(|| {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let disk = Disk::mount(&dir.path().join("engine"), 128 << 20);
        let root = dir.path().join("engine/docker");
        let docker = DockerDaemon::start(&["--data-root", root.to_str().expect("the path is UTF-8")]);
        let registry = Registry::start(&docker, false);
        // A pull needs space for both the download and the unpacked layers.
        let (old, new) =
            (publish_bulky(&docker, &registry, "old:1", 40), publish_bulky(&docker, &registry, "new:1", 10));
        tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
            let (client, images) = (client(&docker).await, Images::new(Config::new(dir.path())));
            images.pull(&client, pull_request(&old)).outcome().await.expect("it fits");
            // Docker deletes its temporary files after it has reported the pull, which frees space again.
            support::wait::until(Duration::from_secs(30), "Docker has deleted the download", || {
                let left = std::fs::read_dir(root.join("tmp")).map_or(0, Iterator::count);
                // A deleted file takes space until it is closed.
                let usage = nix::sys::statvfs::statvfs(&root).expect("it is mounted");
                let free = usage.blocks_available() * usage.fragment_size();
                let is_deleted = left == 0 && free > 64 << 20;
                if is_deleted { Ok(()) } else { Err(format!("{left} temporary files, {free} bytes free")) }
            });
            disk.leave_free(4 << 20);
            let full =
                images.pull(&client, pull_request(&new)).outcome().await.expect_err("the disk is full");
            assert!(
                matches!(&full, ImageError::Transient(message) if message.contains("no space left")),
                "{full:?}"
            );
            assert!(
                has_image(&docker, &old),
                "a recently pulled image must be kept, because its container may not exist yet"
            );
            let later = Timestamp(now().0 + Duration::from_mins(11).as_millis() as u64);
            assert_eq!(images.sweep(&client, later).await.expect("it answers").len(), 1);
            images
                .pull(&client, pull_request(&new))
                .outcome()
                .await
                .expect("the image fits after garbage collection");
        });
        assert!(!has_image(&docker, &old) && has_image(&docker, &new));
    });
}
