//! The console's port, which forwards to the control plane.

use std::{net::Ipv4Addr, sync::atomic::Ordering, time::Duration};

use anyhow::Context;
use tokio::{
    io::{AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};

use super::Daemon;

/// Nothing can be accepted for a moment, mostly for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Browsers connect ahead of time.
const FIRST_WORD_TIMEOUT: Duration = Duration::from_secs(60);

impl Daemon {
    /// Lets browsers in. When that cannot be, the databases are there all the same.
    pub(super) async fn open_console(&self, say: &impl Fn(&str)) {
        let Some(port) = self.cluster.lock().await.console_port else { return };
        if self.console_is_open.swap(true, Ordering::AcqRel) {
            return;
        }
        match TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
            Ok(listener) => {
                drop(ogel_service::task::spawn(accept(listener, self.cluster.lock().await.platform.control_plane_port)))
            }
            Err(error) => {
                self.console_is_open.store(false, Ordering::Release);
                say(&format!("the console is unavailable: could not listen on port {port} of 127.0.0.1: {error}"));
            }
        }
    }
}

async fn accept(listener: TcpListener, control_plane_port: u16) {
    loop {
        let Ok((browser, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        ogel_service::task::spawn(async move {
            if !matches!(timeout(FIRST_WORD_TIMEOUT, browser.peek(&mut [0])).await, Ok(Ok(1))) {
                return;
            }
            let reached = TcpStream::connect((Ipv4Addr::LOCALHOST, control_plane_port)).await.context(
                "could not connect to the control plane (see `ogel status`, or start it with `ogel chaos resume \
                 control-plane`)",
            );
            pass(browser, reached).await;
        });
    }
}

async fn pass(mut browser: TcpStream, reached: anyhow::Result<TcpStream>) {
    let _whoever_ends_it = match reached {
        Ok(mut control_plane) => copy_bidirectional(&mut browser, &mut control_plane).await.map(drop),
        Err(error) => refuse(&mut browser, &format!("The console is unavailable: {error:#}\n")).await,
    };
}

async fn refuse(browser: &mut TcpStream, why: &str) -> std::io::Result<()> {
    let length = why.len();
    let head = format!(
        "HTTP/1.1 503 Service Unavailable\r\ncontent-type: text/plain; charset=utf-8\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n"
    );
    browser.write_all((head + why).as_bytes()).await?;
    browser.shutdown().await
}
