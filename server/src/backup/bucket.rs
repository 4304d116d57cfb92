//! The snapshots under one prefix of an S3-compatible bucket.

use std::time::Duration;

use pki::tls::ExternalTls;
use proto::error::{Error, Kind, io_message, root_cause};
use proto::model::Auth;
use reqwest::{Client, RequestBuilder, StatusCode, Url};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Credentials, S3Action as _, UrlStyle};
use server_core::state::RESTORE_BYTES_MAX;

/// Shorter than the timeout of an API request, so that the user learns the cause.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Allows for a clock that is some minutes off.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);
/// Each page of a listing has up to 1,000 names.
const MAX_PAGES: usize = 100;

pub struct Bucket {
    bucket: rusty_s3::Bucket,
    /// Empty, or ends with a slash.
    prefix: String,
    /// The snapshot that the URL names, if any.
    pub selected: Option<String>,
    url: Url,
    credentials: Credentials,
    client: Client,
}

impl Bucket {
    /// Accepts `https://HOST/BUCKET[/PREFIX][/NAME.snapshot][?region=NAME]`, also with restic's `s3:` before it.
    ///
    /// # Errors
    /// `invalid` for any other URL.
    pub fn new(text: &str, login: Auth) -> Result<Self, Error> {
        // The message omits the text, which may contain a password.
        let invalid = || {
            Error::invalid("the URL of the bucket is not valid")
                .hint("write `https://HOST/BUCKET/PREFIX`, optionally with `?region=NAME`")
        };
        let url = Url::parse(text.strip_prefix("s3:").unwrap_or(text)).map_err(|_| invalid())?;
        let has_unknown_option = url.query_pairs().any(|(key, _)| key != "region");
        if has_unknown_option || url.authority().contains('@') || url.path().contains('%') {
            return Err(invalid());
        }

        let mut parts: Vec<&str> = url.path().split('/').filter(|part| !part.is_empty()).collect();
        let selected = parts.pop_if(|last| last.ends_with(".snapshot")).map(str::to_owned);
        let (name, prefix) = parts.split_first().ok_or_else(invalid)?;
        let prefix = prefix.iter().map(|part| format!("{part}/")).collect();

        let endpoint = url.join("/").map_err(|_| invalid())?;
        let bucket = rusty_s3::Bucket::new(endpoint, UrlStyle::Path, (*name).to_owned(), region(&url));
        let credentials = Credentials::new(login.username, login.password);
        Ok(Self {
            bucket: bucket.map_err(|_| invalid())?,
            prefix,
            selected,
            url,
            credentials,
            client: client()?,
        })
    }

    /// Returns the URL that selects a snapshot.
    #[must_use]
    pub fn url_of(&self, name: &str) -> String {
        let mut url = self.url.clone();
        url.set_path(&format!("{}/{}{name}", self.bucket.name(), self.prefix));
        url.into()
    }

    /// Returns the names of the objects directly under the prefix.
    ///
    /// # Errors
    /// Like all requests: `not_found` for a missing bucket or object, and otherwise `refused`.
    pub async fn list(&self) -> Result<Vec<String>, Error> {
        let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
        action.with_prefix(self.prefix.as_str());
        action.with_delimiter("/");

        let mut names = Vec::new();
        for _ in 0..MAX_PAGES {
            let body = self.send("list", self.client.get(action.sign(SIGNATURE_LIFETIME))).await?;
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&body));
            let page = page.map_err(|_| self.error("list", "the response is not that of an S3 server"))?;
            names.extend(
                page.contents.iter().filter_map(|object| object.key.rsplit('/').next()).map(str::to_owned),
            );

            let Some(token) = page.next_continuation_token else { return Ok(names) };
            action.with_continuation_token(token);
        }
        Err(self.error("list", "it has too many objects; use a prefix of its own"))
    }

    pub async fn create(&self) -> Result<(), Error> {
        let url = self.bucket.create_bucket(&self.credentials).sign(SIGNATURE_LIFETIME);
        self.send("create", self.client.put(url).header("content-length", 0)).await.map(drop)
    }

    pub async fn get(&self, name: &str) -> Result<Vec<u8>, Error> {
        let url = self.bucket.get_object(Some(&self.credentials), &self.key(name)).sign(SIGNATURE_LIFETIME);
        self.send("download from", self.client.get(url)).await
    }

    pub async fn put(&self, name: &str, body: Vec<u8>) -> Result<(), Error> {
        let url = self.bucket.put_object(Some(&self.credentials), &self.key(name)).sign(SIGNATURE_LIFETIME);
        self.send("upload to", self.client.put(url).body(body)).await.map(drop)
    }

    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        let url =
            self.bucket.delete_object(Some(&self.credentials), &self.key(name)).sign(SIGNATURE_LIFETIME);
        self.send("delete from", self.client.delete(url)).await.map(drop)
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    async fn send(&self, verb: &str, request: RequestBuilder) -> Result<Vec<u8>, Error> {
        // The URL contains the signature.
        let failed = |error: reqwest::Error| self.error(verb, &io_message(root_cause(&error.without_url())));
        let mut response = request.send().await.map_err(failed)?;

        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            if body.len() as u64 > RESTORE_BYTES_MAX {
                return Err(self.error(verb, "the response is too large"));
            }
            body.extend_from_slice(&chunk);
        }
        let status = response.status();
        if status.is_success() {
            return Ok(body);
        }

        let text = String::from_utf8_lossy(&body);
        let message = text.split_once("<Message>").and_then(|(_, rest)| rest.split('<').next());
        let error = self
            .error(verb, &message.map_or(status.to_string(), |message| format!("{status}: {message:.300}")));
        Err(if status == StatusCode::NOT_FOUND { Error { kind: Kind::NotFound, ..error } } else { error })
    }

    fn error(&self, verb: &str, cause: &str) -> Error {
        Error::refused(format!("cannot {verb} {}: {cause}", self.url))
    }
}

/// AWS, Backblaze, Wasabi and Scaleway name the region in the host, as in `s3.eu-central-1.amazonaws.com`.
fn region(url: &Url) -> String {
    if let Some((_, region)) = url.query_pairs().next() {
        return region.into_owned();
    }
    match Vec::from_iter(url.host_str().unwrap_or_default().split('.'))[..] {
        ["s3", region, _, _, ..] if region.contains('-') => region.to_owned(),
        _ => "us-east-1".to_owned(),
    }
}

fn client() -> Result<Client, Error> {
    let tls = ExternalTls::config(None).map_err(|error| Error::refused(error.to_string()))?;
    let client = Client::builder()
        .tls_backend_preconfigured(tls)
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT)
        .user_agent("minijob")
        // A redirect could turn an upload into a GET that succeeds.
        .redirect(reqwest::redirect::Policy::none());
    client.build().map_err(|error| Error::internal(error.to_string()))
}
