//! Delivers notifications by SMTP.

use std::time::Duration;

use jobspec::alertfile::{Email, Encryption};
use lettre::message::{Mailbox, header};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, Tls, TlsParameters};
use lettre::{AsyncSmtpTransport, AsyncTransport as _, Message, Tokio1Executor};
use server_core::alerts::render;

use super::{Delivery, DeliveryError, secret};

/// How long a mail server may take for each of its answers: some look a client up first.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Characters of a subject: what lists of mail show.
const SUBJECT_CHARS: usize = 150;

pub(super) async fn deliver(email: &Email, delivery: Delivery<'_>) -> Result<String, DeliveryError> {
    let transport = transport(email, &delivery)?;
    let (id, mail) = written(email, &delivery)?;
    match transport.send(mail).await {
        Ok(_) => Ok(id),
        Err(error) => {
            // 5xx: the mail or who sends it is refused, and would be again.
            let is_permanent = error.is_permanent();
            Err(DeliveryError { is_permanent, ..DeliveryError::new(said(&error)) })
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
            let ca = Certificate::from_pem(secret(delivery.secrets, &ca.name)?.as_bytes());
            tls = tls.add_root_certificate(ca.map_err(|error| DeliveryError::permanent(said(&error)))?);
        }
        tls.build().map_err(|error| DeliveryError::permanent(said(&error)))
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
        let password = secret(delivery.secrets, &password.name)?;
        transport = transport.credentials(Credentials::new(user.clone(), password.to_owned()));
    }
    Ok(transport.build())
}

/// Writes the mail. Its id is the message's, so that one that comes twice is known as the same; recoveries belong to what they are about.
fn written(email: &Email, delivery: &Delivery<'_>) -> Result<(String, Message), DeliveryError> {
    let message = delivery.message;
    let id = format!("<{}@minijob>", message.id);
    let mailbox = |text: &str| {
        text.parse::<Mailbox>()
            .map_err(|error| DeliveryError::permanent(format!("`{text}` is no address of mail: {error}")))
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
    let text = render::plain(delivery.file, "email", message);
    let mail = mail.body(text).map_err(|error| DeliveryError::permanent(said(&error)))?;
    Ok((id, mail))
}

/// Says the last cause: those around it only say that there was one.
fn said(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    let (what, why) = (error.to_string(), cause.to_string());
    if what.contains(&why) { what } else { format!("{what}: {why}") }
}
