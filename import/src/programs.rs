//! Runs `pg_dump`, `pg_dumpall` and `pg_restore`. They only write SQL to a pipe, and never connect to the target.

use std::{
    io::{self, BufReader, Read},
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
    thread::{self, JoinHandle},
};

use anyhow::Context;

use crate::{sql::split::BUFFER_BYTES, wire::Unavailable};

const MAX_ERROR_BYTES: u64 = 4096;
/// Messages of libpq that mean a lost connection.
const CONNECTION_ERRORS: [&str; 5] =
    ["connection to server", "closed the connection", "terminating connection", "SSL SYSCALL", "lock timeout"];

/// A command that inherits no environment.
pub fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("LC_ALL", "C").env("HOME", "/nonexistent").current_dir("/").stdin(Stdio::null());
    command
}

/// The standard output of a program. If the program fails, reading returns its error instead of the end of the input.
pub struct Output {
    child: Child,
    output: ChildStdout,
    errors: Option<JoinHandle<String>>,
}

pub fn output(command: &mut Command) -> anyhow::Result<BufReader<Output>> {
    let spawned = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = spawned.with_context(|| format!("could not run {}", command.get_program().display()))?;
    let (output, mut errors) = child.stdout.take().zip(child.stderr.take()).expect("both are pipes");
    let errors = thread::spawn(move || {
        let mut text = Vec::new();
        let _partial_text_is_useful = errors.by_ref().take(MAX_ERROR_BYTES).read_to_end(&mut text);
        let _the_program_must_not_block = io::copy(&mut errors, &mut io::sink());
        String::from_utf8_lossy(&text).trim().to_owned()
    });
    Ok(BufReader::with_capacity(BUFFER_BYTES, Output { child, output, errors: Some(errors) }))
}

impl Read for Output {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.output.read(buffer)?;
        if length > 0 || self.child.wait()?.success() {
            return Ok(length);
        }
        let text = self.errors.take().and_then(|errors| errors.join().ok()).filter(|text| !text.is_empty());
        let text = text.unwrap_or_else(|| "a PostgreSQL client program was terminated".into());
        let is_transient = CONNECTION_ERRORS.iter().any(|error| text.contains(error));
        Err(if is_transient { io::Error::other(Unavailable(text)) } else { io::Error::other(text) })
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        let _it_may_have_exited = (self.child.kill(), self.child.wait());
    }
}
