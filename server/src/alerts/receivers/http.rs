//! Delivers notifications over HTTP: webhooks, Alertmanager and Slack.

use std::time::Duration;

use jobspec::alertfile::{Address, HttpEndpoint, Webhook};
use jobspec::notification::NotificationTemplate;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pki::proof::mac;
use pki::tls::ExternalTls;
use proto::error::{io_message, root_cause};
use reqwest::{Client, Method, RequestBuilder, StatusCode, header, redirect};
use server_core::alerts::render;

use super::templates::{self, contexts, templated};
use super::{Delivery, DeliveryError, Secrets, secret};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of response body characters included in an error.
const MAX_BODY_CHARS: usize = 200;

/// Builds an HTTP client without connection pooling, because notifications are rare.
pub(super) fn client(
    timeout: Duration,
    ca: Option<&str>,
    proxy: Option<&str>,
) -> Result<Client, DeliveryError> {
    let tls = ExternalTls::config(ca).map_err(|error| DeliveryError::permanent(error.to_string()))?;
    let mut client = Client::builder()
        .tls_backend_preconfigured(tls)
        .timeout(timeout)
        .connect_timeout(CONNECT_TIMEOUT.min(timeout))
        .pool_max_idle_per_host(0)
        .user_agent("minijob")
        // Following a redirect could turn the POST into a GET and lose the body.
        .redirect(redirect::Policy::none());
    let permanent = |error| DeliveryError::permanent(describe_error(error));
    if let Some(proxy) = proxy {
        client = client.proxy(reqwest::Proxy::all(proxy).map_err(permanent)?);
    }
    client.build().map_err(permanent)
}

/// Describes a failed request without its URL, which may be secret.
pub(super) fn describe_error(error: reqwest::Error) -> String {
    let error = error.without_url();
    let root = io_message(root_cause(&error)).to_lowercase();
    if error.is_timeout() { "request timed out".to_owned() } else { format!("request failed: {root}") }
}

fn address<'a>(address: &'a Address, secrets: &'a Secrets) -> Result<&'a str, DeliveryError> {
    match address {
        Address::Plain(url) => Ok(url),
        Address::Secret(name) => Ok(secret(secrets, name)?.trim()),
    }
}

/// Sends a GET request to a URL.
///
/// # Errors
/// Fails if the request fails or the response status is not 2xx.
pub async fn call(url: &Address, secrets: &Secrets, timeout: Duration) -> Result<(), DeliveryError> {
    send(client(timeout, None, None)?.get(address(url, secrets)?), url.secret().is_none()).await
}

/// Sends a request. An error includes the response body only if `show_body` is set, because the body may echo
/// a secret URL.
async fn send(request: RequestBuilder, show_body: bool) -> Result<(), DeliveryError> {
    let response = request.send().await.map_err(|error| DeliveryError::new(describe_error(error)))?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let after =
        response.headers().get(header::RETRY_AFTER).and_then(|after| after.to_str().ok()?.parse().ok());
    let text = if show_body { response.text().await.unwrap_or_default() } else { String::new() };
    let text: String =
        text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(MAX_BODY_CHARS).collect();
    let text = if text.is_empty() { text } else { format!(": {text}") };
    // 429, 408 and 425 are transient. All other 4xx statuses and all redirects are permanent.
    let transient = [StatusCode::TOO_MANY_REQUESTS, StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_EARLY];
    let is_permanent = (status.is_client_error() && !transient.contains(&status)) || status.is_redirection();
    Err(DeliveryError {
        error: format!("{status}{text}"),
        retry_after: after.map(Duration::from_secs),
        is_permanent,
    })
}

fn client_of(web: &HttpEndpoint, secrets: &Secrets) -> Result<Client, DeliveryError> {
    let ca = web.ca.as_ref().map(|ca| secret(secrets, ca)).transpose()?;
    client(web.timeout, ca, web.proxy.as_deref())
}

pub(super) async fn alertmanager(
    web: &HttpEndpoint,
    delivery: Delivery<'_>,
) -> Result<String, DeliveryError> {
    let url = format!("{}/api/v2/alerts", address(&web.url, delivery.secrets)?.trim_end_matches('/'));
    let body = render::alertmanager(delivery.message).to_string();
    let request =
        client_of(web, delivery.secrets)?.post(url).header(header::CONTENT_TYPE, "application/json");
    send(request.body(body), web.url.secret().is_none()).await.map(|()| String::new())
}

pub(super) async fn slack(web: &HttpEndpoint, delivery: Delivery<'_>) -> Result<String, DeliveryError> {
    let templated = templated(delivery.file, "slack", delivery.message, render::escape_slack).await;
    let body = render::slack(&templated, delivery.message).to_string();
    let request = client_of(web, delivery.secrets)?.post(address(&web.url, delivery.secrets)?);
    let request = request.header(header::CONTENT_TYPE, "application/json");
    send(request.body(body), web.url.secret().is_none()).await.map(|()| String::new())
}

/// Sends the whole message in one request, or one request per alert if the body or the URL is a template.
pub(super) async fn webhook(hook: &Webhook, delivery: Delivery<'_>) -> Result<String, DeliveryError> {
    let Delivery { file, secrets, message, done, .. } = delivery;
    let client = client_of(&hook.endpoint, secrets)?;
    let url = address(&hook.endpoint.url, secrets)?;
    let show_body = hook.endpoint.url.secret().is_none();
    let key = hook.secret.as_ref().map(|key| secret(secrets, key)).transpose()?;
    let build_request = |url: &str, body: String| {
        let method = Method::from_bytes(hook.method.as_bytes()).unwrap_or(Method::POST);
        let kind =
            if body.starts_with(['{', '[']) { "application/json" } else { "text/plain; charset=utf-8" };
        let mut request = client.request(method, url).header("minijob-message", &message.id);
        if !hook.headers.contains_key("content-type") {
            request = request.header(header::CONTENT_TYPE, kind);
        }
        for (name, text) in &hook.headers {
            // As a string, the value could only be ASCII.
            request = request.header(name, text.as_bytes());
        }
        if let Some(key) = key {
            let signature: String =
                mac(key.as_bytes(), body.as_bytes()).iter().map(|byte| format!("{byte:02x}")).collect();
            request = request.header("minijob-signature", format!("sha256={signature}"));
        }
        request.body(body)
    };
    let whole = || serde_json::to_string(message).unwrap_or_default();
    if !file.templates.contains_key("webhook") && !url.contains("{{") {
        return send(build_request(url, whole()), show_body).await.map(|()| String::new());
    }
    let templated = templated(file, "webhook", message, escape_json).await;
    let urls = if url.contains("{{") || url.contains("{%") {
        let template = NotificationTemplate(url.to_owned());
        let urls = templates::render(&template, contexts(message, &templated), percent_encode).await;
        urls.map_err(|error| DeliveryError::new(format!("cannot render the URL: {error}")))?
    } else {
        vec![url.to_owned(); message.alerts.len()]
    };
    let mut bodies = templated.texts.into_iter();
    for (alert, url) in message.alerts.iter().zip(urls) {
        let body = bodies.next();
        let single = || proto::model::Message { alerts: vec![alert.clone()], more: 0, ..message.clone() };
        let body = body.unwrap_or_else(|| serde_json::to_string(&single()).unwrap_or_default());
        if !done.contains(&alert.id.to_string()) {
            send(build_request(&url, body), show_body).await?;
            done.insert(alert.id.to_string());
        }
    }
    Ok(String::new())
}

/// Percent-encodes a URL component: everything except the unreserved characters of RFC 3986.
fn percent_encode(text: &str) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Escapes a value for use inside a JSON string. Most webhook templates are JSON.
fn escape_json(text: &str) -> String {
    let quoted = serde_json::Value::from(text).to_string();
    quoted[1..quoted.len() - 1].to_owned()
}
