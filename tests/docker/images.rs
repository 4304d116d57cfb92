//! Images, as the agent pulls and removes them, on a real engine with real registries.

use std::path::Path;
use std::time::Duration;

use bollard::{API_DEFAULT_VERSION, Docker};
use client::drivers::docker::images::{Config, ImageError, Images, Progress, Wanted};
use client::node::disk_usage::DiskUsage;
use proto::model::{Auth, ImageName};
use proto::time::{Timestamp, now};
use serde_json::{Value, json};
use support::disk::{Disk, with_own_mounts};
use support::docker::{Engine, PASSWORD, Registry, USER};

const DAY: Duration = Duration::from_secs(24 * 3600);

async fn client(engine: &Engine) -> Docker {
    let socket = engine.socket().display().to_string();
    let client = Docker::connect_with_unix(&socket, 120, API_DEFAULT_VERSION).expect("a path");
    client.negotiate_version().await.expect("it answers")
}

fn wanted(name: &str) -> Wanted {
    Wanted { name: ImageName::parse(name).expect("a name"), platform: None, auth: None }
}

/// Puts an image into a registry that the engine does not have afterwards.
fn publish(engine: &Engine, registry: &Registry, name: &str) -> (String, String) {
    let local = format!("made-for-{name}");
    engine.image(&local, &json!({ "Labels": { "name": name } }));
    let pushed = registry.push(engine, &local, name);
    engine.forget_image(&local);
    pushed
}

fn has(engine: &Engine, name: &str) -> bool {
    engine.call(&format!("GET /images/{name}/json"), &Value::Null).is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn all_who_want_an_image_wait_for_one_pull() {
    let (engine, dir) = (Engine::shared(), tempfile::tempdir().expect("a scratch folder"));
    let registry = Registry::start(engine, false);
    let (name, digest) = publish(engine, &registry, "crowd:1");
    let (client, images) = (client(engine).await, Images::new(Config::new(dir.path())));

    let pulls: Vec<_> = (0..20).map(|_| images.pull(&client, wanted(&name))).collect();
    let progress = pulls[0].progress();
    let pulled = futures::future::join_all(pulls.into_iter().map(|pull| pull.outcome())).await;
    for outcome in pulled {
        let outcome = outcome.expect("it is there");
        assert_eq!((outcome.digest.as_deref(), outcome.is_new), (Some(digest.as_str()), true));
    }
    let Progress { layers_done, layers, bytes_done, bytes } = *progress.borrow();
    assert_eq!((layers_done, layers), (1, 1), "its one layer is there");
    assert_eq!(bytes_done, bytes);

    // The answer is one event: two would not be one document.
    let filters = json!({ "event": ["pull"], "image": [name] });
    let until = now().0 / 1000 + 1;
    let event = engine.call(&format!("GET /events?since=0&until={until}&filters={filters}"), &Value::Null);
    assert_eq!(event.expect("one pull")["Action"], "pull");

    let again = images.pull(&client, wanted(&name)).outcome().await.expect("it is there");
    assert!(!again.is_new, "the engine has the newest");
    let exact = wanted(&format!("{}@{digest}", name.rsplit_once(':').expect("a tag").0));
    images.pull(&client, exact).outcome().await.expect("it is there by its digest");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_refused_hears_it_from_the_registry_and_who_is_cut_off_may_try_again() {
    let (engine, dir) = (Engine::shared(), tempfile::tempdir().expect("a scratch folder"));
    let (open, closed) = (Registry::start(engine, false), Registry::start(engine, true));
    let (name, _) = publish(engine, &closed, "secret:1");
    let client = client(engine).await;
    let images = |auth_file: Option<&Path>| {
        let auth_file = auth_file.map(Path::to_owned);
        Images::new(Config { auth_file, stall: Duration::from_secs(1), ..Config::new(dir.path()) })
    };
    let refused = async |images: &Images, wanted| {
        images.pull(&client, wanted).outcome().await.expect_err("it is refused")
    };

    let missing = refused(&images(None), wanted(&format!("{}/none:1", open.addr()))).await;
    assert!(matches!(&missing, ImageError::Final(words) if words.contains("not found")), "{missing:?}");
    let stranger = refused(&images(None), wanted(&name)).await;
    assert!(matches!(&stranger, ImageError::Final(words) if words.contains("no basic auth")), "{stranger:?}");
    let auth = |password: &str| Some(Auth { username: USER.into(), password: password.into() });
    let wrong = refused(&images(None), Wanted { auth: auth("guess"), ..wanted(&name) }).await;
    assert!(matches!(&wrong, ImageError::Final(words) if words.contains("unauthorized")), "{wrong:?}");

    let file = dir.path().join("registries.json");
    std::fs::write(&file, json!({ "credHelpers": { closed.addr(): "of-nobody" } }).to_string())
        .expect("writable");
    let helpless = refused(&images(Some(&file)), wanted(&name)).await;
    assert!(helpless.to_string().contains("docker-credential-of-nobody: No such file"), "{helpless:?}");
    // `minijob:open sesame`
    let entry = json!({ "auths": { closed.addr(): { "auth": "bWluaWpvYjpvcGVuIHNlc2FtZQ==" } } });
    std::fs::write(&file, entry.to_string()).expect("writable");
    assert!(images(Some(&file)).pull(&client, wanted(&name)).outcome().await.expect("let in").is_new);
    let own = Wanted { auth: auth(PASSWORD), ..wanted(&name) };
    images(None).pull(&client, own).outcome().await.expect("the job knows the password itself");

    let away = format!("{}/none:1", open.addr());
    drop(open);
    let away = refused(&images(None), wanted(&away)).await;
    assert!(matches!(&away, ImageError::Passing(words) if words.contains("refused")), "{away:?}");
    let silent = {
        let _inside = engine.enter();
        std::net::TcpListener::bind("127.0.0.1:0").expect("a port")
    };
    let silent = format!("{}/none:1", silent.local_addr().expect("bound"));
    let silent = refused(&images(None), wanted(&silent)).await;
    assert!(
        matches!(&silent, ImageError::Passing(words) if words.ends_with("nothing has come for 1s")),
        "{silent:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_images_of_ours_that_nobody_uses_are_removed() {
    let (engine, dir) = (Engine::shared(), tempfile::tempdir().expect("a scratch folder"));
    let registry = Registry::start(engine, false);
    let client = client(engine).await;
    let [old, used, tagged, theirs] =
        ["old:1", "used:1", "tagged:1", "theirs:1"].map(|name| publish(engine, &registry, name).0);
    engine.pull(&theirs, false).expect("a person pulls");
    let images = Images::new(Config::new(dir.path()));
    for name in [&old, &used, &tagged, &theirs] {
        images.pull(&client, wanted(name)).outcome().await.expect("it is there");
    }
    engine
        .call("POST /containers/create?name=keeps", &json!({ "Image": used, "Cmd": ["true"] }))
        .expect("made");
    engine.call(&format!("POST /images/{tagged}/tag?repo=of-a-person&tag=1"), &Value::Null).expect("tagged");

    let later = |days: u32| Timestamp(now().0 + (DAY * days).as_millis() as u64);
    assert_eq!(images.sweep(&client, later(6)).await.expect("it answers"), Vec::<String>::new());
    // The next agent knows what the one before has pulled.
    let images = Images::new(Config::new(dir.path()));
    assert_eq!(images.sweep(&client, later(15)).await.expect("it answers").len(), 1);
    let left = [&old, &used, &theirs, "of-a-person:1"].map(|name| has(engine, name));
    assert_eq!(left, [false, true, true, true]);

    // On a full disk what was not used a moment ago goes before anything is pulled.
    engine.call("DELETE /containers/keeps", &Value::Null).expect("it goes");
    let full = Config { gauge: DiskUsage::Set(std::sync::Arc::default()), ..Config::new(dir.path()) };
    let images = Images::new(full);
    assert!(images.sweep(&client, later(15)).await.expect("it answers").is_empty(), "it was used just now");
    assert_eq!(images.sweep(&client, later(16)).await.expect("it answers").len(), 1);
    assert!(!has(engine, &used) && has(engine, &theirs));
    for name in [theirs.as_str(), "of-a-person:1"] {
        engine.forget_image(name);
    }
}

/// Puts an image of so many megabytes into a registry that the engine does not have afterwards.
fn publish_bulky(engine: &Engine, registry: &Registry, name: &str, megabytes: usize) -> String {
    let root = tempfile::tempdir().expect("a scratch folder");
    let mut noise =
        std::io::Read::take(std::fs::File::open("/dev/urandom").expect("there is"), (megabytes << 20) as u64);
    std::io::copy(&mut noise, &mut std::fs::File::create(root.path().join("noise")).expect("writable"))
        .expect("written");
    let local = format!("made-for-{name}");
    engine.image_of(root.path(), &local, &json!({})).expect("it fits");
    let (pushed, _) = registry.push(engine, &local, name);
    engine.forget_image(&local);
    pushed
}

/// The disk of an engine is really full: what does not fit now may fit later, and does when what nobody uses has gone.
#[test]
fn a_full_disk_loses_what_nobody_uses_and_takes_what_is_wanted() {
    with_own_mounts(|| {
        let dir = tempfile::tempdir().expect("a scratch folder");
        let disk = Disk::mount(&dir.path().join("engine"), 128 << 20);
        let root = dir.path().join("engine/docker");
        let engine = Engine::start(&["--data-root", root.to_str().expect("plain characters")]);
        let registry = Registry::start(&engine, false);
        // A pull needs room for what comes and for what it becomes.
        let (old, new) =
            (publish_bulky(&engine, &registry, "old:1", 40), publish_bulky(&engine, &registry, "new:1", 10));
        tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
            let (client, images) = (client(&engine).await, Images::new(Config::new(dir.path())));
            images.pull(&client, wanted(&old)).outcome().await.expect("it fits");
            disk.leave(4 << 20);
            let full = images.pull(&client, wanted(&new)).outcome().await.expect_err("there is no room");
            assert!(
                matches!(&full, ImageError::Passing(words) if words.contains("no space left")),
                "{full:?}"
            );
            assert!(has(&engine, &old), "it was pulled just now, and its container may be about to be made");
            let later = Timestamp(now().0 + Duration::from_secs(11 * 60).as_millis() as u64);
            assert_eq!(images.sweep(&client, later).await.expect("it answers").len(), 1);
            images.pull(&client, wanted(&new)).outcome().await.expect("there is room now");
        });
        assert!(!has(&engine, &old) && has(&engine, &new));
    });
}
