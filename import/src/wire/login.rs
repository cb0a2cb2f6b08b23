//! Opens a connection and authenticates.

use std::{
    collections::BTreeMap,
    io::{self, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    os::unix::net::UnixStream,
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use nix::sys::socket::{setsockopt, sockopt};
use ogel_import_api::source_url::SslMode;
use postgres_protocol::authentication::{
    md5_hash,
    sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256},
};

use super::{COPY_BYTES, Connection, ServerError, Stream, Unavailable, tls};

const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

#[derive(Clone)]
pub enum Transport {
    Unix(PathBuf),
    Tcp { address: SocketAddr, host: String, ssl: SslMode },
}

#[derive(Clone)]
pub struct Endpoint {
    pub side: &'static str,
    pub transport: Transport,
    pub user: String,
    pub password: String,
    /// Refuse a server that accepts the connection without the password (H118).
    pub requires_password: bool,
}

impl Endpoint {
    /// `parameters` are settings, or other parameters of the startup message.
    pub fn connect(&self, database: &str, parameters: &[(&str, &str)]) -> anyhow::Result<Connection> {
        let unreachable = |error| Unavailable(format!("could not connect to the {}: {error}", self.side));
        let (mut stream, socket) = self.open().map_err(unreachable)?;
        let mut startup = (3_u32 << 16).to_be_bytes().to_vec();
        for (name, value) in [("user", self.user.as_str()), ("database", database)].iter().chain(parameters) {
            ensure!(!value.contains('\0'), "the connection parameter {name} contains a NUL byte");
            startup.extend([name.as_bytes(), b"\0", value.as_bytes(), b"\0"].concat());
        }
        let length = u32::try_from(startup.len() + 5)?.to_be_bytes();
        stream
            .write_all(&[&length[..], &startup, b"\0"].concat())
            .and_then(|()| stream.flush())
            .map_err(unreachable)?;
        let stream = BufReader::with_capacity(COPY_BYTES, stream);
        let mut connection = Connection {
            stream,
            side: self.side,
            body: Vec::new(),
            parameters: BTreeMap::new(),
            is_in_transaction: false,
        };
        self.authenticate(&mut connection).with_context(|| format!("could not log in to the {}", self.side))?;
        connection.read_response(|_, _| Ok(()))?;
        socket.map_or(Ok(()), |socket| socket.set_read_timeout(None))?;
        Ok(connection)
    }

    fn open(&self) -> io::Result<(Box<dyn Stream>, Option<TcpStream>)> {
        let (address, host, ssl) = match &self.transport {
            Transport::Unix(path) => return Ok((Box::new(UnixStream::connect(path)?), None)),
            Transport::Tcp { address, host, ssl } => (address, host, *ssl),
        };
        let mut stream = TcpStream::connect_timeout(address, LOGIN_TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(LOGIN_TIMEOUT))?;
        // A statement can take hours, so only keepalives detect a server that has disappeared.
        setsockopt(&stream, sockopt::KeepAlive, &true)?;
        setsockopt(&stream, sockopt::TcpKeepIdle, &20)?;
        setsockopt(&stream, sockopt::TcpKeepInterval, &5)?;
        let socket = Some(stream.try_clone()?);
        if ssl == SslMode::Disable {
            return Ok((Box::new(stream), socket));
        }
        let mut answer = [0];
        stream.write_all(&SSL_REQUEST)?;
        stream.read_exact(&mut answer)?;
        match &answer {
            b"S" => Ok((Box::new(tls::wrap(stream, host, ssl == SslMode::VerifyFull)?), socket)),
            b"N" if ssl == SslMode::Prefer => Ok((Box::new(stream), socket)),
            b"N" => Err(io::Error::other("the server does not support TLS")),
            _ => Err(io::Error::other("the server does not use the PostgreSQL protocol")),
        }
    }

    fn authenticate(&self, connection: &mut Connection) -> anyhow::Result<()> {
        let password = self.password.as_bytes();
        let mut scram = ScramSha256::new(password, ChannelBinding::unsupported());
        let mut is_proven = false;
        loop {
            match connection.receive()? {
                b'R' => {}
                b'E' => bail!(ServerError::parse(&connection.body)),
                _ => bail!("the server sent an unexpected message"),
            }
            let body = connection.body.clone();
            let (kind, data) = body.split_first_chunk().context("the server sent an incomplete message")?;
            let kind = u32::from_be_bytes(*kind);
            match kind {
                0 if is_proven || !self.requires_password => return Ok(()),
                0 => bail!("the server did not ask for the password; hint: require a password in its pg_hba.conf"),
                3 => connection.send(b'p', &[password, b"\0"])?,
                5 => {
                    let hash = md5_hash(self.user.as_bytes(), password, data.try_into()?);
                    connection.send(b'p', &[hash.as_bytes(), b"\0"])?;
                }
                10 => {
                    let length = u32::try_from(scram.message().len())?.to_be_bytes();
                    connection.send(b'p', &[SCRAM_SHA_256.as_bytes(), b"\0", &length, scram.message()])?;
                }
                11 => {
                    scram.update(data)?;
                    connection.send(b'p', &[scram.message()])?;
                }
                12 => scram.finish(data)?,
                _ => bail!("the server requires an unsupported authentication method ({kind})"),
            }
            is_proven = matches!(kind, 3 | 5 | 12);
        }
    }
}
