//! Sends the layers of an image that the cluster lacks.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use images::{Link, SavedImage};
use proto::error::Error;
use proto::ids::JobKey;
use proto::images::ImageKey;
use proto::view::NodeView;
use proto::wire::v1::{self, exec_input, exec_output};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval_at};

use crate::api_client::Servers;
use crate::commands::exec::{Input, Output, message};
use crate::commands::stream;
use crate::output::{Line, Progress, Tone};

const ATTEMPTS: u32 = 3;
const LIVE_INTERVAL: Duration = Duration::from_millis(200);
/// Time between two permanent lines, which a CI log shows too.
const LINE_INTERVAL: Duration = Duration::from_secs(30);

/// Returns once a node has stored the image, and a second one has been tried.
pub(super) async fn upload(
    servers: &Servers,
    job: &JobKey,
    runners: &[&NodeView],
    mut image: SavedImage,
    progress: &mut Progress,
) -> Result<(), Error> {
    let key = ImageKey::built(job, &image.id);
    let mut options = v1::UploadOptions {
        id: image.id.to_string(),
        nodes: runners.iter().map(|node| node.id.0).collect(),
        ..Default::default()
    };
    let sent = Cell::new(0);

    loop {
        let (input, output) = open(servers, job, options.clone()).await?;

        let (link, to_link, from_link) = Link::new();
        let reader = tokio::task::spawn_blocking(move || (link.serve(&mut image), image));
        let result = tokio::select! {
            result = follow(output, to_link, job, &sent, progress) => Some(result),
            () = send_parts(from_link, &input, &sent) => None,
        };
        progress.live(&job.to_string(), &[]);

        let read;
        (read, image) = reader.await.map_err(|cause| Error::internal(cause.to_string()))?;
        options.attempt += 1;
        let cause = match result {
            Some(Ok(())) => break,
            Some(Err(error)) => error.message,
            None => read.err().map(|cause| cause.to_string()).unwrap_or_default(),
        };
        if options.attempt == ATTEMPTS {
            let hint = "nothing was submitted; the next attempt sends only the missing layers";
            return Err(Error::refused(format!("cannot upload the image of {job}: {cause}")).hint(hint));
        }
        progress.toned(Tone::Warn, format!("{job}: repeating the upload: {cause}"));
    }

    progress.text(&match sent.get() {
        0 => format!("{job}: the cluster already has {key}"),
        bytes => format!("{job}: uploaded {key} ({} sent)", megabytes(bytes)),
    });
    Ok(())
}

/// Returns once a second node has been tried for each of the job's images that was built on a node.
pub async fn copy_node_builds(servers: &Servers, job: &JobKey, progress: &mut Progress) -> Result<(), Error> {
    let options = v1::UploadOptions { from_nodes: true, ..Default::default() };
    let (_input, output) = open(servers, job, options).await?;
    let (no_asks, _) = mpsc::channel(1);
    follow(output, no_asks, job, &Cell::new(0), progress).await
}

async fn open(servers: &Servers, job: &JobKey, options: v1::UploadOptions) -> Result<(Input, Output), Error> {
    let JobKey { namespace, name: alloc } = job.clone();
    stream::open(servers, &v1::ExecStart { namespace, alloc, upload: Some(options), ..Default::default() })
        .await
}

/// Returns only if the image cannot be read.
async fn send_parts(mut parts: mpsc::Receiver<Bytes>, input: &Input, sent: &Cell<usize>) {
    while let Some(part) = parts.recv().await {
        sent.set(sent.get() + part.len());
        // If the stream has ended, its output says why.
        input.send(message(exec_input::Kind::Stdin(part))).await.ok();
    }
}

/// Passes on the node's requests, and shows the progress until the upload ends.
async fn follow(
    mut output: Output,
    asks: mpsc::Sender<Bytes>,
    job: &JobKey,
    sent: &Cell<usize>,
    progress: &mut Progress,
) -> Result<(), Error> {
    let [mut live, mut permanent] =
        [LIVE_INTERVAL, LINE_INTERVAL].map(|period| interval_at(Instant::now() + period, period));
    let mut is_stored = false;
    let status = |is_stored| match is_stored {
        true => Line::new(Tone::Plain, format!("{job}: copying the image to a second node")),
        false => {
            Line::new(Tone::Plain, format!("{job}: uploading the image: {} sent", megabytes(sent.get())))
        }
    };

    loop {
        tokio::select! {
            message = stream::next(&mut output) => match message? {
                Some(exec_output::Kind::Stdout(ask)) => drop(asks.send(ask).await),
                Some(exec_output::Kind::Started(_)) => is_stored = true,
                Some(exec_output::Kind::Notice(text)) => progress.stderr.notice(&format!("{job}: {text}")),
                Some(exec_output::Kind::End(_)) => return Ok(()),
                _ => {}
            },
            _ = live.tick() => progress.live(&job.to_string(), &[status(is_stored)]),
            _ = permanent.tick() => progress.line(&status(is_stored)),
        }
    }
}

fn megabytes(bytes: usize) -> String {
    format!("{:.1} MB", bytes.div_ceil(100_000) as f64 / 10.0)
}
