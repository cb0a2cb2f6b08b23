//! Sends e-mail. Errors contain only the code of a server's reply, whose text can repeat a user name or an address.

use std::time::Duration;

use mail_send::{
    Error, SmtpClient, SmtpClientBuilder,
    smtp::{AssertReply, message::Message},
};
use ogel_api::notifications::{SmtpSettings, SmtpTls};
use ogel_service::http_client;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};

use super::{http, target::host_and_port};

/// Longer than the timeout of the whole delivery, which therefore applies.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);

pub async fn send(smtp: &SmtpSettings, to: &[String], mail: &str) -> Result<(), String> {
    let (host, port) = host_and_port(&smtp.server)?;
    let message = Message::new(smtp.from.as_str(), to.iter().map(String::as_str), mail.as_bytes());
    // A container's host name is no domain name, which strict servers require in EHLO.
    let domain = smtp.from.rsplit('@').next().unwrap_or_default();
    if smtp.tls == Some(SmtpTls::Off) {
        // The library's builder needs the system's certificates even for this.
        let sent = async {
            let mut client = SmtpClient { stream: TcpStream::connect((host, port)).await?, timeout: COMMAND_TIMEOUT };
            client.read().await?.assert_positive_completion()?;
            client.ehlo(domain).await?;
            submit(client, message).await
        };
        return sent.await.map_err(describe);
    }
    http_client::install_tls_provider();
    let builder = SmtpClientBuilder::new(host, port).map_err(|_| http::NO_CERTIFICATES)?;
    let mut builder = builder.implicit_tls(smtp.tls == Some(SmtpTls::Implicit)).helo_host(domain);
    builder.addr.clone_from(&smtp.server);
    if let Some(credentials) = smtp.user.as_deref().zip(smtp.password.as_deref()) {
        builder = builder.credentials(credentials);
    }
    submit(builder.connect().await.map_err(describe)?, message).await.map_err(describe)
}

async fn submit<S: AsyncRead + AsyncWrite + Unpin>(
    mut client: SmtpClient<S>,
    message: Message<'_>,
) -> Result<(), Error> {
    client.send(message).await?;
    let _the_message_was_accepted = tokio::time::timeout(QUIT_TIMEOUT, client.quit()).await;
    Ok(())
}

fn describe(error: Error) -> String {
    match error {
        Error::Io(cause) => http::describe(&cause),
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
