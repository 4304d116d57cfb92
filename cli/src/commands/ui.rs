//! `minijob ui`: opens the web UI with a single-use login link.

use std::process::{Command, Stdio};
use std::time::Duration;

use proto::api::tokens::CreateLoginCode;
use proto::error::Error;
use proto::links;
use proto::time::Timestamp;
use proto::view::LoginCode;
use serde::Serialize;

use crate::api_client::{Servers, with_servers};
use crate::commands::target::job_of;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Stderr};

const EXAMPLES: &str = "\
Examples:
  minijob ui          Open the overview
  minijob ui web      Open the page of a job
  minijob ui --print  Print the link, for a browser on another host

The link logs in with the token that this command uses. It works once, within
five minutes. It starts with the setting `public_url`, if that is set.";

const OPENER: &str = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
/// Time for the opener to fail. It may keep running for as long as the browser does.
const OPENER_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job name [default: the overview]
    pub job: Option<String>,
    /// Print the link instead of opening a browser
    #[arg(long)]
    pub print: bool,
}

#[derive(Serialize)]
pub(super) struct Link {
    pub(super) url: String,
    expires_at: Timestamp,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let page = args
        .job
        .as_ref()
        .map(|job| global.qualify(job_of(job)))
        .map(|(namespace, name)| links::job(namespace, name));
    with_servers(global, async |servers| {
        let link = login_link(&servers, page).await?;
        show(&link, args, global)?;

        if servers.tunnel_url().is_some_and(|tunnel| link.url.starts_with(&tunnel)) {
            Stderr::new(global).notice("the link leads through SSH until you press Ctrl-C");
            tokio::signal::ctrl_c().await.ok();
        }
        Ok(Exit::SUCCESS)
    })
}

fn show(link: &Link, args: &Args, global: &Global) -> Result<(), Failure> {
    let (mut out, stderr) = (Out::new(global), Stderr::new(global));
    if out.json {
        out.write_json(&link)?;
    } else if args.print {
        out.line(&link.url)?;
    } else if open(&link.url) {
        out.line("opened the web UI in your browser; if it does not appear, run `minijob ui --print`")?;
    } else {
        stderr.notice("cannot open a browser; open this link within five minutes:");
        out.line(&link.url)?;
    }
    Ok(())
}

/// Requests a login link that leads to `page`, or else to the overview.
pub(super) async fn login_link(servers: &Servers, page: Option<String>) -> Result<Link, Error> {
    let LoginCode { code, public_url, expires_at } = servers.send(&CreateLoginCode {}).await?;
    let base = if public_url.is_empty() {
        servers.tunnel_url().unwrap_or_else(|| servers.current_url())
    } else {
        public_url
    };
    let query = page.map(|page| format!("?next={page}")).unwrap_or_default();
    // Browsers do not send the fragment, so the code appears in no access log.
    Ok(Link { url: format!("{base}{}{query}#{code}", links::LOGIN), expires_at })
}

/// Returns whether a browser has probably started.
fn open(url: &str) -> bool {
    // Without a display, `xdg-open` starts a text browser, which cannot log in.
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let has_browser =
        cfg!(target_os = "macos") || ["DISPLAY", "WAYLAND_DISPLAY", "BROWSER"].into_iter().any(is_set);
    // The setting comes from the server, and the opener also accepts files and other schemes.
    if !has_browser || !(url.starts_with("http://") || url.starts_with("https://")) {
        return false;
    }
    let mut command = Command::new(OPENER);
    command.arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let (finished, result) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || finished.send(command.status().is_ok_and(|status| status.success())));
    result.recv_timeout(OPENER_WAIT).unwrap_or(true)
}
