//! Sends e-mail. Errors contain only the code of a server's reply, whose text can repeat a user name or an address.

use std::time::Duration;

use mail_send::{
    Error, SmtpClient, SmtpClientBuilder,
    smtp::{AssertReply, message::Parameters},
};
use ogel_api::notifications::{SmtpSettings, SmtpTls};
use ogel_health::notify::{
    Recipients,
    outcome::{Failure, FailureKind, Outcome},
};
use ogel_service::http_client;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};

use super::{http, target::host_and_port};

/// The longest of the timeouts that RFC 5321 recommends. Giving up on the final reply would duplicate the message.
const REPLY_TIMEOUT: Duration = Duration::from_secs(600);
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);
const RAILWAY_HINT: &str = "; hint: Railway blocks SMTP below the Pro plan, so use a webhook or a chat there";

pub struct Mail<'a> {
    pub smtp: &'a SmtpSettings,
    /// All addresses of the destination.
    pub to: &'a [String],
    pub recipients: &'a Recipients,
    pub text: &'a str,
}

pub async fn send(mail: &Mail<'_>, limit: Duration, is_on_railway: bool) -> Outcome {
    let unreachable = match timeout(limit, connect_and_submit(mail)).await {
        Ok(Ok(outcome)) => return outcome,
        Ok(Err(Error::Io(cause))) if cause.raw_os_error().is_some() => http::describe(&cause),
        Ok(Err(error)) => return Err(describe(error).into()),
        Err(_) => http::no_response(limit),
    };
    Err((unreachable + if is_on_railway { RAILWAY_HINT } else { "" }).into())
}

async fn connect_and_submit(mail: &Mail<'_>) -> Result<Outcome, Error> {
    let smtp = mail.smtp;
    let (host, port) = match host_and_port(&smtp.server) {
        Ok(address) => address,
        Err(reason) => return Ok(Err(reason.into())),
    };
    // A container's host name is no domain name, which strict servers require in EHLO.
    let domain = smtp.from.rsplit('@').next().unwrap_or_default();
    if smtp.tls == Some(SmtpTls::Off) {
        // The library's builder needs the system's certificates even for this.
        let mut client = SmtpClient { stream: TcpStream::connect((host, port)).await?, timeout: REPLY_TIMEOUT };
        timeout(REPLY_TIMEOUT, client.read()).await.map_err(|_| Error::Timeout)??.assert_positive_completion()?;
        client.ehlo(domain).await?;
        return submit(client, mail).await;
    }
    http_client::install_tls_provider();
    let Ok(builder) = SmtpClientBuilder::new(host, port) else { return Ok(Err(http::NO_CERTIFICATES.into())) };
    let mut builder =
        builder.implicit_tls(smtp.tls == Some(SmtpTls::Implicit)).helo_host(domain).timeout(REPLY_TIMEOUT);
    builder.addr.clone_from(&smtp.server);
    if let Some(credentials) = smtp.user.as_deref().zip(smtp.password.as_deref()) {
        builder = builder.credentials(credentials);
    }
    submit(builder.connect().await?, mail).await
}

/// Sends the message to the recipients that the server accepts.
async fn submit<S: AsyncRead + AsyncWrite + Unpin>(
    mut client: SmtpClient<S>,
    mail: &Mail<'_>,
) -> Result<Outcome, Error> {
    client.mail_from(&mail.smtp.from, &Parameters::default()).await?;
    let (mut refused, mut accepted) = (Vec::new(), 0);
    for (index, address) in mail.to.iter().enumerate().filter(|(index, _)| mail.recipients.contains(*index)) {
        match client.rcpt_to(address, &Parameters::default()).await {
            Ok(()) => accepted += 1,
            Err(Error::UnexpectedReply(reply)) => {
                let (code, number, count) = (reply.code, index + 1, mail.to.len());
                let reason = format!("the SMTP server refused recipient {number} of {count} with the code {code}");
                let kind = if code >= 500 { FailureKind::NoMailbox } else { FailureKind::Unavailable };
                refused.push((index, Failure { kind, reason }));
            }
            Err(error) => return Err(error),
        }
    }
    let outcome = if accepted == 0 {
        let is_permanent = refused.iter().all(|(_, failure)| failure.kind == FailureKind::NoMailbox);
        let kind = if is_permanent { FailureKind::NoMailbox } else { FailureKind::Unavailable };
        Err(Failure { kind, reason: Vec::from_iter(refused.into_iter().map(|(_, one)| one.reason)).join("; ") })
    } else {
        match client.data(mail.text).await {
            Ok(_) => Ok(refused),
            Err(error @ Error::UnexpectedReply(_)) => {
                Err(Failure { kind: FailureKind::Refused, reason: describe(error) })
            }
            Err(error) => return Err(error),
        }
    };
    let _the_outcome_is_known = timeout(QUIT_TIMEOUT, client.quit()).await;
    Ok(outcome)
}

fn describe(error: Error) -> String {
    match error {
        Error::Io(cause) => http::describe(&cause),
        Error::Timeout => http::no_response(REPLY_TIMEOUT),
        Error::Tls(cause) => http::describe(&*cause),
        Error::UnexpectedReply(reply) => format!("the SMTP server refused the message with the code {}", reply.code),
        Error::AuthenticationFailed(reply) => {
            format!("the SMTP server refused the user or the password with the code {}", reply.code)
        }
        Error::UnsupportedAuthMechanism => "the SMTP server offers neither AUTH PLAIN nor AUTH LOGIN".into(),
        Error::MissingStartTls => "the SMTP server does not offer STARTTLS; hint: check the port and --smtp-tls".into(),
        _ => "the server closed the connection, or does not use SMTP; hint: check the port and --smtp-tls".into(),
    }
}
