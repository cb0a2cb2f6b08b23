//! A client's way from its start-up packet to its session.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use bytes::{BufMut, BytesMut};
use ogel_api::proxy::Target;
use ogel_pgwire::{WireError, put_message, put_text, scram::Keys};
use tokio::{io::AsyncWriteExt, time::timeout};

use crate::{
    admin,
    admission::Place,
    changes,
    greeting::{self, Client, NEWEST_MINOR, Stream},
    identity::Identity,
    key::Key,
    login::{self, Failure, LOGIN_TIMEOUT},
    notices::say,
    session::Session,
    shared::{AMBIGUOUS, Proxy},
    target,
};

/// Logs a client in and serves it. It is a `stranger` until then.
pub async fn attend(proxy: &Proxy, mut client: Client, peer: SocketAddr, stranger: Option<Place<IpAddr>>) {
    if client.request.parameters.get("database").is_some_and(|database| database == admin::DATABASE) {
        let served = match greeting::check_encryption(client.is_encrypted, peer, proxy.allow_plaintext) {
            Ok(()) => Box::pin(admin::serve(proxy, &mut client)).await,
            Err(refusal) => Err(refusal.into()),
        };
        if let Err(failure) = served {
            refuse(&mut client.stream, peer, failure).await;
        }
        return;
    }
    let identified = async {
        greeting::check_encryption(client.is_encrypted, peer, proxy.allow_plaintext)?;
        let identified = timeout(LOGIN_TIMEOUT, identify(proxy, &mut client, peer.ip())).await;
        let (target, keys) = identified.map_err(|_| WireError::TimedOut("logging in"))??;
        let place = proxy.place(&target)?;
        Ok((target, keys, place))
    };
    let (target, keys, _place) = match Box::pin(identified).await {
        Ok(identified) => identified,
        Err(failure) => {
            proxy.metrics.refused.inc();
            return refuse(&mut client.stream, peer, failure).await;
        }
    };
    drop(stranger);
    proxy.metrics.logins.inc();
    proxy.metrics.clients.inc();
    let Client { stream, request, .. } = client;
    let identity = Identity { target, key: Arc::new(Key { parameters: request.parameters, keys }) };
    let entry = proxy.seen.enter(&identity.target.endpoint, &identity.key, peer);
    let mut session =
        Session { proxy, seen: &entry.seen, stream, takes_long_key: request.minor >= NEWEST_MINOR, identity };
    let is_replication = changes::is_for_replication(&session.identity.key);
    let _delays_the_exit = (!is_replication).then(|| proxy.closing.join());
    let served = match is_replication {
        true => Box::pin(changes::serve(&mut session)).await,
        false => session.run().await,
    };
    if let Err(failure) = served {
        refuse(&mut session.stream, peer, failure).await;
    }
    proxy.metrics.clients.dec();
}

/// Ends a connection with the reason, if that can be said.
pub async fn refuse(stream: &mut Stream, peer: SocketAddr, failure: Failure) {
    match failure {
        Failure::Refused(message) => {
            tracing::info!(%peer, reason = message.message, "rejected a client connection");
            let _it_may_have_gone = say(stream, &message).await;
            let _likewise = stream.shutdown().await;
        }
        Failure::Broken(error) => tracing::debug!(%peer, %error, "client disconnected"),
    }
}

async fn identify(proxy: &Proxy, client: &mut Client, address: IpAddr) -> Result<(Target, Keys), Failure> {
    negotiate(client).await?;
    let (name, parameters) = (client.server_name.as_deref(), &mut client.request.parameters);
    let is_named = !matches!(target::find(name, &mut parameters.clone()), Ok(None));
    let found = proxy.find(name, parameters, address).await;
    let mut password = None;
    let (target, role) = match found {
        Ok(found) => found,
        // Clients that can name the compute nowhere else have it in front of the password. Those that bind their login
        // to the certificate would not see a refusal any more once they are asked for that.
        Err(refusal) if !is_named && client.is_encrypted && refusal.detail.as_deref() != Some(AMBIGUOUS) => {
            let said = login::ask_password(&mut client.stream).await?;
            let (endpoint, rest) = target::from_password(&said).ok_or(refusal)?;
            password = Some(rest.to_owned());
            let options = parameters.entry("options".into()).or_default();
            *options = format!("{options} endpoint={endpoint}");
            proxy.find(None, parameters, address).await?
        }
        Err(refusal) => return Err(refusal.into()),
    };
    if client.says_password && password.is_none() {
        password = Some(login::ask_password(&mut client.stream).await?);
    }
    if let Some(password) = password {
        let keys = login::check(&role, &proxy.verifier(&target, &role), &password)?;
        login::let_in(&mut client.stream).await?;
        return Ok((target, keys));
    }
    let verifier = proxy.verifier(&target, &role);
    let keys = login::prove(&mut client.stream, &role, verifier, client.binding.as_deref()).await?;
    Ok((target, keys))
}

/// Tells a client that wants more than we speak what we do speak. Others would take that for an error.
async fn negotiate(client: &mut Client) -> Result<(), WireError> {
    let request = &client.request;
    if request.minor <= NEWEST_MINOR && request.extensions.is_empty() {
        return Ok(());
    }
    let mut out = BytesMut::new();
    put_message(&mut out, b'v', |body| {
        body.put_u32(3 << 16 | u32::from(request.minor.min(NEWEST_MINOR)));
        body.put_u32(request.extensions.len() as u32);
        request.extensions.iter().for_each(|name| put_text(body, name));
    });
    Ok(client.stream.write_all_buf(&mut out).await?)
}
