//! The options and the steps that are shared by all commands that follow a deployment.

use std::time::{Duration, Instant};

use proto::units::parse_duration;
use proto::view::ImageState;

use super::build::copy_node_builds;
use super::print;
use super::report::Report;
use super::submitted::Submitted;
use super::watch::{FollowOptions, Timeout, watch};
use crate::api_client::Servers;
use crate::commands::write_result::job_placement_lines;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Progress;

#[derive(Debug, Default, clap::Args)]
pub struct FollowArgs {
    /// Return without waiting for the result
    #[arg(short, long, conflicts_with = "timeout")]
    pub detach: bool,
    /// Maximum time to wait [default: 5m, or until the deployment ends if it replaces running allocations]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}

impl FollowArgs {
    /// Returns the options for following services until they are healthy.
    pub(super) fn options(&self) -> FollowOptions {
        FollowOptions {
            timeout: self.timeout.map_or(Timeout::Default, Timeout::After),
            ..FollowOptions::default()
        }
    }

    /// Prints `summary` and the placement of a write, and follows its deployment unless `--detach` is set.
    pub async fn follow_write(
        &self,
        servers: &Servers,
        submission: Submitted,
        summary: &str,
        global: &Global,
    ) -> Result<Exit, Failure> {
        let mut progress = Progress::new(global);
        progress.text(summary);
        for warning in &submission.written.warnings {
            progress.text(&format!("{}: warning: {warning}", submission.key));
        }
        if let Some(placement) = &submission.written.placement {
            job_placement_lines(&submission.key, placement).iter().for_each(|line| progress.line(line));
        }

        self.follow(servers, &[submission], self.options(), &mut progress).await
    }

    /// Follows several deployments unless `--detach` is set. A deployment that leaves allocations of an older
    /// version running counts as a failure.
    pub async fn follow_all(
        &self,
        servers: &Servers,
        submitted: &[Submitted],
        global: &Global,
    ) -> Result<Exit, Failure> {
        let options = FollowOptions { needs_all_copies: true, ..self.options() };
        self.follow(servers, submitted, options, &mut Progress::new(global)).await
    }

    /// Follows the submissions unless `--detach` is set, and reports the outcomes. Ctrl-C ends only the wait.
    pub(super) async fn follow(
        &self,
        servers: &Servers,
        submitted: &[Submitted],
        options: FollowOptions,
        progress: &mut Progress,
    ) -> Result<Exit, Failure> {
        if self.detach {
            return print::detached(submitted, progress);
        }

        let began = Instant::now();
        let deployed = async {
            let reports = watch(servers, submitted, options, progress).await?;
            for report in reports.iter().filter(|report| report.is_success()) {
                self.await_image_copies(servers, report, began, progress).await;
            }
            Ok::<_, Failure>(reports)
        };
        let reports = tokio::select! {
            reports = deployed => reports?,
            _ = tokio::signal::ctrl_c() => return print::interrupted(submitted, progress),
        };
        print::without_report(submitted, &reports, progress)?;
        let exit = print::finish(&reports, options.pass_exit_code, progress)?;
        if !options.needs_all_copies {
            return Ok(exit);
        }

        let errors: Vec<_> = reports.iter().filter_map(Report::outdated_copies_error).collect();
        for error in &errors {
            progress.stderr.error(error);
        }
        Ok(if errors.is_empty() { exit } else { Exit::FAILED })
    }

    /// A job whose image was built on a node cannot fail over before a second node has it.
    async fn await_image_copies(
        &self,
        servers: &Servers,
        report: &Report,
        began: Instant,
        progress: &mut Progress,
    ) {
        let Report { key, written, .. } = report;
        if written.image_notes.iter().all(|note| note.state != ImageState::Local) {
            return;
        }

        let remaining = self.timeout.map_or(Duration::MAX, |timeout| timeout.saturating_sub(began.elapsed()));
        let copied = tokio::time::timeout(remaining, copy_node_builds(servers, key, progress)).await;
        progress.live(&key.to_string(), &[]);

        let cause = match copied {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.message,
            Err(_) => "timed out".to_owned(),
        };
        progress.stderr.notice(&format!("{key}: cannot confirm a second copy of the image: {cause}"));
    }
}
