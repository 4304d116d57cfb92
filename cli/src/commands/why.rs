//! `minijob why`: explains the history and state of a job, an allocation or a node.

use proto::api::jobs::Why;
use proto::error::Error;
use proto::time::{Timestamp, now};
use proto::view::{Explanation, ExplanationLine};

use super::target;
use crate::api_client::Servers;
use crate::api_client::read::Document;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{ATTEMPT_TAIL_LINES, Out, Tone, ago, last_lines, until, wrap_after};
use crate::runtime;

const EXAMPLES: &str = "\
Examples:
  minijob why web        Explain why a job is waiting, restarted or stopped
  minijob why web.api.0  Explain an allocation's placement and last exit
  minijob why n2         Explain what happened to a node and its allocations";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job, allocation (web.0, shop.api.0 or ID prefix) or node
    #[arg(value_name = "JOB, ALLOC or NODE")]
    pub target: String,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    let explanation = runtime::single_threaded(async {
        let (servers, (namespace, name)) = (Servers::new(global)?, global.qualify(&args.target));
        let error = match explain(&servers, namespace, name).await {
            Ok(explanation) => return Ok(explanation),
            Err(error) => error,
        };
        let (key, _) = target::as_service(&servers, global, &args.target, &error).await.ok_or(error)?;
        Ok(explain(&servers, &key.namespace, &key.name).await?)
    })?;
    if out.json { out.write_raw_json(&explanation.raw) } else { show(&mut out, &explanation.view, now()) }?;
    Ok(Exit::SUCCESS)
}

async fn explain(servers: &Servers, namespace: &str, target: &str) -> Result<Document<Explanation>, Error> {
    servers.fetch(&Why { target: target.to_owned(), namespace: namespace.to_owned() }).await
}

fn show(out: &mut Out, explanation: &Explanation, now: Timestamp) -> Result<(), Failure> {
    out.toned(Tone::Strong, &explanation.headline)?;
    let parts = [
        ("history", &explanation.past),
        ("current state", &explanation.present),
        ("next", &explanation.next),
    ];
    for (heading, sentences) in parts {
        if sentences.is_empty() {
            continue;
        }
        out.toned(Tone::Dim, heading)?;
        sentences.iter().try_for_each(|sentence| print_entry(out, sentence, now))?;
    }
    Ok(())
}

fn print_entry(out: &mut Out, sentence: &ExplanationLine, now: Timestamp) -> Result<(), Failure> {
    let when = match sentence.at {
        None => String::new(),
        Some(at) if at > now => until(now, at),
        Some(at) => ago(now, at),
    };
    out.line(&wrap_after(&format!("  {when:>10}  "), &sentence.text, out.width))?;
    for line in last_lines(&sentence.tail, ATTEMPT_TAIL_LINES) {
        out.line(&format!("              | {line}"))?;
    }
    Ok(())
}
