//! Tests of template changes. An environment file is the input, which a restarted agent reads again.

use proto::model::{NodeEnvFile, OnChange, Template};

use super::*;
use crate::runner::tasks::perform::attempt_id;

const SIGNAL: i32 = libc::SIGWINCH;

impl Fixture {
    /// Restarts the agent with a new template input. Returns `templates_changed` and the number of signals.
    async fn restart_with(&mut self, input: &str) -> (bool, usize) {
        self.stop().await;
        std::fs::write(self.dir.path().join("input"), input).expect("write file");
        self.start().await;
        tokio::time::sleep(Duration::from_secs(60)).await;
        let status = self.until(1, "status", |_| true).await;
        (task(&status, "web").templates_changed, self.mock.signals(&attempt_id(AllocId(1), "web", 1)).len())
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_different_rendering_counts_as_a_change() {
    let mut fixture = Fixture::new().await;
    let input = fixture.dir.path().join("input");
    std::fs::write(&input, "DB=a").expect("write file");
    let template = |to: &str, on_change| Template {
        to: Some(to.into()),
        source: "{{ env.DB }}".into(),
        mode: 0o644,
        on_change,
        debounce: Duration::ZERO,
        splay: Duration::ZERO,
    };
    let mut spec = scripted(JobType::Service, &[("web", "run forever")]);
    let web = spec.group.tasks.get_mut("web").expect("task exists");
    web.env_files = vec![NodeEnvFile { path: input.display().to_string(), optional: false }];
    web.templates =
        vec![template("restart", OnChange::Restart), template("signal", OnChange::Signal(SIGNAL))];
    fixture.run(1, spec).await;
    fixture.until(1, "running", |status| status.state == AllocState::Running).await;

    let dir = fixture.mock.starts().remove(0).workdir.expect("workdir is set");
    std::fs::remove_file(dir.join("restart")).expect("remove file");
    std::fs::write(dir.join("signal"), "edited by the task").expect("write file");
    assert_eq!(fixture.restart_with("DB=a").await, (false, 0));
    assert_eq!(fixture.restart_with("DB=b").await, (true, 1));
    assert_eq!(std::fs::read(dir.join("signal")).expect("read file"), b"b");
    assert_eq!(fixture.restart_with("DB=b").await, (true, 1));
    assert_eq!(fixture.restart_with("DB=a").await, (false, 2));
}
