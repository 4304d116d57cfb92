//! Delivers notifications by SMTP.

use std::time::Duration;

use jobspec::alertfile::{Email, Encryption};
use lettre::message::{Mailbox, header};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, Tls, TlsParameters};
use lettre::{AsyncSmtpTransport, AsyncTransport as _, Message, Tokio1Executor};
use server_core::alerts::render;

use super::templates::templated;
use super::{Delivery, DeliveryError, secret};

/// Timeout for each SMTP response. Some servers are slow because they look up the client first.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum subject length. Mail clients truncate longer subjects.
const SUBJECT_CHARS: usize = 150;

pub(super) async fn deliver(email: &Email, delivery: Delivery<'_>) -> Result<String, DeliveryError> {
    let transport = transport(email, &delivery)?;
    let (id, mail) = build_email(email, &delivery).await?;
    match transport.send(mail).await {
        Ok(_) => Ok(id),
        Err(error) => {
            // An SMTP 5xx response rejects the email or its sender permanently.
            let is_permanent = error.is_permanent();
            Err(DeliveryError { is_permanent, ..DeliveryError::new(describe_error(&error)) })
        }
    }
}

fn transport(
    email: &Email,
    delivery: &Delivery<'_>,
) -> Result<AsyncSmtpTransport<Tokio1Executor>, DeliveryError> {
    let parameters = || {
        let mut tls = TlsParameters::builder(email.host.clone());
        if let Some(ca) = &email.ca {
            let ca = Certificate::from_pem(secret(delivery.secrets, ca)?.as_bytes());
            tls = tls
                .add_root_certificate(ca.map_err(|error| DeliveryError::permanent(describe_error(&error)))?);
        }
        tls.build().map_err(|error| DeliveryError::permanent(describe_error(&error)))
    };
    let tls = match email.encryption {
        Encryption::StartTls => Tls::Required(parameters()?),
        Encryption::Tls => Tls::Wrapper(parameters()?),
        Encryption::None => Tls::None,
    };
    let mut transport = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(&email.host)
        .port(email.port)
        .tls(tls)
        .timeout(Some(TIMEOUT));
    if let Some((user, password)) = &email.login {
        let password = secret(delivery.secrets, password)?;
        transport = transport.credentials(Credentials::new(user.clone(), password.to_owned()));
    }
    Ok(transport.build())
}

/// Builds the email. Its `Message-ID` derives from the message id, so duplicates can be detected. Follow-ups
/// are threaded under the original alert.
async fn build_email(email: &Email, delivery: &Delivery<'_>) -> Result<(String, Message), DeliveryError> {
    let message = delivery.message;
    let text = render::plain(&templated(delivery.file, "email", message, str::to_owned).await, message);
    let id = format!("<{}@minijob>", message.id);
    let mailbox = |text: &str| {
        text.parse::<Mailbox>().map_err(|error| {
            DeliveryError::permanent(format!("`{text}` is not a valid email address: {error}"))
        })
    };
    let subject: String = render::title(message).split_whitespace().collect::<Vec<_>>().join(" ");
    let subject: String = subject.chars().take(SUBJECT_CHARS).collect();
    let mut mail = Message::builder()
        .from(mailbox(&email.from)?)
        .subject(format!("[minijob] {subject}"))
        .message_id(Some(id.clone()))
        .header(header::ContentType::TEXT_PLAIN);
    for to in &email.to {
        mail = mail.to(mailbox(to)?);
    }
    if !delivery.reference.is_empty() {
        mail = mail.in_reply_to(delivery.reference.to_owned()).references(delivery.reference.to_owned());
    }
    let mail = mail.body(text).map_err(|error| DeliveryError::permanent(describe_error(&error)))?;
    Ok((id, mail))
}

/// Formats an error together with its root cause.
fn describe_error(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    let (outer, root) = (error.to_string(), cause.to_string());
    if outer.contains(&root) { outer } else { format!("{outer}: {root}") }
}
