//! The new folder goes to the pageserver, as a tar archive (`docs/protocols.md` §5).

use std::{
    fs,
    io::{self, BufWriter, Read, Write},
    path::Path,
};

use anyhow::{Context, bail};
use compute::postgres::tenant_file;
use ogel_api::storage::upgrade::{DESCRIPTION_NAME, Description, Import, Imported, MAX_PIECE_BYTES};
use ogel_pgwire::{Client, ConnectOptions, Endpoint, WireError, sqlstate};
use tokio::sync::mpsc;

use super::{
    folder::{Folder, NEW},
    job::Refusal,
};

/// `pg_upgrade`'s logs and dumps, and a cache that each server makes anew.
const LEFT_OUT: [&str; 2] = ["pg_upgrade_output.d", "pg_internal.init"];
const PIECES_UNDER_WAY: usize = 4;

pub async fn send(
    pageserver: Endpoint,
    import: Import,
    folder: &Folder,
    description: &Description,
) -> anyhow::Result<Imported> {
    let client =
        Client::connect(&ConnectOptions::new(pageserver)).await.context("could not connect to the pageserver")?;
    let (mut reader, mut writer) = client.copy_both(&import.command()).await.map_err(not_imported)?;
    let (pieces, mut packed) = mpsc::channel::<Vec<u8>>(PIECES_UNDER_WAY);
    let (user, pgdata, description) = (folder.user, folder.work().join(NEW), serde_json::to_vec(description)?);
    let packing = ogel_service::task::spawn_blocking(move || {
        let out = BufWriter::with_capacity(MAX_PIECE_BYTES, Pieces(pieces));
        user.with_its_rights(|| pack(&pgdata, &description, out))
    });
    let mut sent = Ok(());
    while sent.is_ok()
        && let Some(piece) = packed.recv().await
    {
        sent = writer.send(&crc32c::crc32c(&piece).to_be_bytes(), &piece).await;
    }
    // Where sending has failed, the pageserver's answer says why.
    if sent.is_ok() {
        packing.await?.context("could not archive the upgraded data directory")?;
        writer.finish().await.map_err(not_imported)?;
    }
    let answer =
        reader.receive().await.map_err(not_imported)?.context("the pageserver did not respond to the import")?;
    serde_json::from_slice(&answer).context("could not parse the pageserver's response to the import")
}

fn not_imported(error: WireError) -> anyhow::Error {
    match error {
        WireError::Server(error) if error.sqlstate == sqlstate::INVALID_PARAMETER_VALUE => {
            Refusal(format!("the pageserver rejected the upgraded catalogs: {}", error.message)).into()
        }
        WireError::Server(error) if error.sqlstate == sqlstate::SYNTAX_ERROR => {
            anyhow::anyhow!("the pageserver is too old to support major upgrades; hint: update it")
        }
        error => anyhow::Error::from(error).context("could not import the upgraded catalogs into the pageserver"),
    }
}

/// Blocks.
fn pack(pgdata: &Path, description: &[u8], out: impl Write) -> anyhow::Result<()> {
    let mut archive = tar::Builder::new(out);
    append(&mut archive, Path::new(DESCRIPTION_NAME), description.len() as u64, description)?;
    let mut folders = vec![pgdata.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let (path, kind) = (entry.path(), entry.file_type()?);
            if LEFT_OUT.iter().any(|name| entry.file_name() == *name) {
                continue;
            } else if kind.is_dir() {
                folders.push(path);
            } else if kind.is_file() {
                let file = tenant_file::open(&path)?;
                let size_bytes = file.metadata()?.len();
                append(&mut archive, path.strip_prefix(pgdata)?, size_bytes, file.take(size_bytes))?;
            } else {
                bail!("{} is neither a file nor a directory", path.display());
            }
        }
    }
    Ok(archive.into_inner()?.flush()?)
}

fn append(archive: &mut tar::Builder<impl Write>, name: &Path, size_bytes: u64, content: impl Read) -> io::Result<()> {
    let mut header = tar::Header::new_ustar();
    header.set_mode(0o600);
    header.set_size(size_bytes);
    archive.append_data(&mut header, name, content)
}

/// Hands what is written to the task that sends it.
struct Pieces(mpsc::Sender<Vec<u8>>);

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(MAX_PIECE_BYTES)];
        self.0.blocking_send(piece.to_vec()).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
