//! Computes the progress of a pull from Docker's per-layer events.

use std::collections::BTreeMap;

use bollard::models::CreateImageInfo;

/// How far a pull is, as people see it.
pub type Progress = proto::view::ImagePull;

/// What a pull has said so far. Its layers are bounded by the list of them that an engine takes, 4 MiB.
#[derive(Debug, Default)]
pub(super) struct Course {
    layers: BTreeMap<String, Layer>,
    /// What the registry calls the image.
    pub(super) digest: Option<String>,
    /// Whether the engine did not have it.
    pub(super) is_new: bool,
}

#[derive(Debug, Default)]
struct Layer {
    is_done: bool,
    bytes_done: u64,
    bytes: u64,
}

impl Course {
    /// Takes the next word.
    pub(super) fn take(&mut self, step: &CreateImageInfo) {
        let status = step.status.as_deref().unwrap_or_default();
        match &step.id {
            // Of the image as a whole: its tag stands for a layer.
            Some(_) if status.starts_with("Pulling from") => {}
            Some(id) => {
                let detail = step.progress_detail.as_ref();
                let amount = |amount: Option<i64>| amount.and_then(|bytes| u64::try_from(bytes).ok());
                let current = amount(detail.and_then(|detail| detail.current));
                let total = amount(detail.and_then(|detail| detail.total));
                self.layers.entry(id.clone()).or_default().take(status, current, total);
            }
            None => {
                if let Some(digest) = status.strip_prefix("Digest: ") {
                    self.digest = Some(digest.to_owned());
                }
                self.is_new |= status.starts_with("Status: Downloaded");
            }
        }
    }

    /// Sums it up.
    pub(super) fn progress(&self) -> Progress {
        let mut sum = Progress { layers: self.layers.len() as u32, ..Progress::default() };
        for layer in self.layers.values() {
            sum.layers_done += u32::from(layer.is_done);
            sum.bytes_done += layer.bytes_done;
            sum.bytes += layer.bytes;
        }
        sum
    }
}

impl Layer {
    fn take(&mut self, status: &str, current: Option<u64>, total: Option<u64>) {
        match status {
            "Downloading" => {
                self.bytes_done = current.unwrap_or(self.bytes_done);
                // A registry need not say how much there is.
                self.bytes = total.unwrap_or(self.bytes).max(self.bytes_done);
            }
            "Verifying Checksum" | "Download complete" | "Extracting" => self.bytes_done = self.bytes,
            "Pull complete" | "Already exists" => {
                self.bytes_done = self.bytes;
                self.is_done = true;
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layers_and_bytes_add_up_and_the_end_says_what_it_was() {
        let mut course = Course::default();
        let mut seen = Vec::new();
        for line in [
            r#"{"status":"Pulling from library/nginx","id":"1.25"}"#,
            r#"{"status":"Pulling fs layer","progressDetail":{},"id":"a"}"#,
            r#"{"status":"Already exists","progressDetail":{},"id":"b"}"#,
            r#"{"status":"Downloading","progressDetail":{"current":1000000,"total":5000000},"id":"a"}"#,
            r#"{"status":"Download complete","progressDetail":{},"id":"a"}"#,
            r#"{"status":"Extracting","progressDetail":{"current":7,"total":5000000},"id":"a"}"#,
            r#"{"status":"Pull complete","progressDetail":{},"id":"a"}"#,
            r#"{"status":"Digest: sha256:0a"}"#,
            r#"{"status":"Status: Downloaded newer image for nginx:1.25"}"#,
        ] {
            course.take(&serde_json::from_str(line).expect("as engines write it"));
            seen.push(course.progress().to_string());
        }
        seen.dedup();
        let expected = [
            "asking the registry",
            "0 of 1 layers, 0 of 0 MB",
            "1 of 2 layers, 0 of 0 MB",
            "1 of 2 layers, 1 of 5 MB",
            "1 of 2 layers, 5 of 5 MB",
            "2 of 2 layers, 5 of 5 MB",
        ];
        assert_eq!(seen, expected);
        assert_eq!((course.digest.as_deref(), course.is_new), (Some("sha256:0a"), true));
    }
}
