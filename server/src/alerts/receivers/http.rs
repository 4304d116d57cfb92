//! Delivers notifications over HTTP: webhooks, Alertmanager and Slack.

use std::time::Duration;

use jobspec::alertfile::{Address, Web, Webhook};
use jobspec::notification::NotificationTemplate;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pki::proof::mac;
use pki::tls::ExternalTls;
use reqwest::{Client, Method, RequestBuilder, StatusCode, header, redirect};
use server_core::alerts::render::{self, facts_of};

use super::{Delivery, DeliveryError, Secrets, secret};

/// How long a connection may take.
const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// Characters of an answer that are told.
const ANSWER_CHARS: usize = 200;

/// Makes a client. Nothing stays open between two messages: they are rare.
pub(super) fn client(
    timeout: Duration,
    ca: Option<&str>,
    proxy: Option<&str>,
) -> Result<Client, DeliveryError> {
    let tls = ExternalTls::config(ca).map_err(|error| DeliveryError::permanent(error.to_string()))?;
    let mut client = Client::builder()
        .use_preconfigured_tls(tls)
        .timeout(timeout)
        .connect_timeout(CONNECT_WITHIN.min(timeout))
        .pool_max_idle_per_host(0)
        .user_agent("minijob")
        // What is sent by POST is not what a redirect would ask for.
        .redirect(redirect::Policy::none());
    if let Some(proxy) = proxy {
        client =
            client.proxy(reqwest::Proxy::all(proxy).map_err(|error| DeliveryError::permanent(said(error)))?);
    }
    client.build().map_err(|error| DeliveryError::permanent(said(error)))
}

/// Says why there is no answer, without the address: it may be secret.
pub(super) fn said(error: reqwest::Error) -> String {
    let error = error.without_url();
    let mut cause: &dyn std::error::Error = &error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    let why = cause.to_string();
    let why = why.split(" (os error").next().unwrap_or(&why).to_lowercase();
    if error.is_timeout() { "no answer in time".to_owned() } else { format!("no answer: {why}") }
}

fn address<'a>(address: &'a Address, secrets: &'a Secrets) -> Result<&'a str, DeliveryError> {
    match address {
        Address::Plain(url) => Ok(url),
        Address::Secret(name) => Ok(secret(secrets, &name.name)?.trim()),
    }
}

/// Calls an address and wants a good answer.
///
/// # Errors
/// Why there was none.
pub async fn call(url: &Address, secrets: &Secrets, timeout: Duration) -> Result<(), DeliveryError> {
    send(client(timeout, None, None)?.get(address(url, secrets)?), url.secret().is_none()).await
}

/// Sends a request. What is answered to a refused one may name the address, which may be secret.
async fn send(request: RequestBuilder, tells_answer: bool) -> Result<(), DeliveryError> {
    let answer = request.send().await.map_err(|error| DeliveryError::new(said(error)))?;
    let status = answer.status();
    if status.is_success() {
        return Ok(());
    }
    let after = answer.headers().get(header::RETRY_AFTER).and_then(|after| after.to_str().ok()?.parse().ok());
    let text = if tells_answer { answer.text().await.unwrap_or_default() } else { String::new() };
    let text: String =
        text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(ANSWER_CHARS).collect();
    let text = if text.is_empty() { text } else { format!(": {text}") };
    // Too many, too early, a timeout: these pass. What else a server blames on who asks does not.
    let passes = [StatusCode::TOO_MANY_REQUESTS, StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_EARLY];
    let is_permanent = (status.is_client_error() && !passes.contains(&status)) || status.is_redirection();
    Err(DeliveryError {
        why: format!("{status}{text}"),
        retry_after: after.map(Duration::from_secs),
        is_permanent,
    })
}

fn client_of(web: &Web, secrets: &Secrets) -> Result<Client, DeliveryError> {
    let ca = web.ca.as_ref().map(|ca| secret(secrets, &ca.name)).transpose()?;
    client(web.timeout, ca, web.proxy.as_deref())
}

pub(super) async fn alertmanager(web: &Web, delivery: Delivery<'_>) -> Result<String, DeliveryError> {
    let url = format!("{}/api/v2/alerts", address(&web.url, delivery.secrets)?.trim_end_matches('/'));
    let body = render::alertmanager(delivery.message).to_string();
    let request =
        client_of(web, delivery.secrets)?.post(url).header(header::CONTENT_TYPE, "application/json");
    send(request.body(body), web.url.secret().is_none()).await.map(|()| String::new())
}

pub(super) async fn slack(web: &Web, delivery: Delivery<'_>) -> Result<String, DeliveryError> {
    let body = render::slack(delivery.file, delivery.message).to_string();
    let request = client_of(web, delivery.secrets)?.post(address(&web.url, delivery.secrets)?);
    let request = request.header(header::CONTENT_TYPE, "application/json");
    send(request.body(body), web.url.secret().is_none()).await.map(|()| String::new())
}

/// One request with the whole message; where people have worded it or its address, one for each alert.
pub(super) async fn webhook(hook: &Webhook, delivery: Delivery<'_>) -> Result<String, DeliveryError> {
    let Delivery { file, secrets, message, done, .. } = delivery;
    let client = client_of(&hook.web, secrets)?;
    let url = address(&hook.web.url, secrets)?;
    let tells = hook.web.url.secret().is_none();
    let key = hook.secret.as_ref().map(|key| secret(secrets, &key.name)).transpose()?;
    let wanted = |url: &str, body: String| {
        let method = Method::from_bytes(hook.method.as_bytes()).unwrap_or(Method::POST);
        let kind =
            if body.starts_with(['{', '[']) { "application/json" } else { "text/plain; charset=utf-8" };
        let mut request = client.request(method, url).header("minijob-message", &message.id);
        if !hook.headers.contains_key("content-type") {
            request = request.header(header::CONTENT_TYPE, kind);
        }
        for (name, text) in &hook.headers {
            request = request.header(name, text);
        }
        if let Some(key) = key {
            let signature: String =
                mac(key.as_bytes(), body.as_bytes()).iter().map(|byte| format!("{byte:02x}")).collect();
            request = request.header("minijob-signature", format!("sha256={signature}"));
        }
        request.body(body)
    };
    let whole = || serde_json::to_string(message).unwrap_or_default();
    let wording = file.templates.get("webhook");
    if wording.is_none() && !url.contains("{{") {
        return send(wanted(url, whole()), tells).await.map(|()| String::new());
    }
    let place = NotificationTemplate::new(url).map_err(DeliveryError::permanent)?;
    for alert in &message.alerts {
        let facts = facts_of(file, message, alert);
        let url = place.render(&facts, percent_encode).map_err(DeliveryError::permanent)?;
        let body = wording.and_then(|wording| wording.render(&facts, in_json).ok());
        let alone = || proto::model::Message { alerts: vec![alert.clone()], more: 0, ..message.clone() };
        let body = body.unwrap_or_else(|| serde_json::to_string(&alone()).unwrap_or_default());
        if !done.contains(&alert.id.to_string()) {
            send(wanted(&url, body), tells).await?;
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

/// Escapes a value as it stands between quotes in JSON, which most of these templates are.
fn in_json(text: &str) -> String {
    let quoted = serde_json::Value::from(text).to_string();
    quoted[1..quoted.len() - 1].to_owned()
}
