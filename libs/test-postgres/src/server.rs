//! One stock server for all tests of an executable.

use std::{
    io::{BufRead, BufReader},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::LazyLock,
};

/// Nothing drops a static. So a script owns the server, and removes it when this process's exit closes the pipe.
static SERVER: LazyLock<Option<(PathBuf, Child)>> = LazyLock::new(|| {
    let mut command = Command::new("sh");
    command.args(["-c", include_str!("server.sh"), "server.sh"]).arg(crate::stock()?).arg(crate::template()?);
    // In its own group, the script outlives a Ctrl-C, and can clean up.
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
    let mut script = command.spawn().expect("sh is installed");
    let line = BufReader::new(script.stdout.take().expect("it is a pipe")).lines().next();
    let directory = line.and_then(Result::ok).expect("could not start PostgreSQL; the cause is on standard error");
    Some((Path::new(&directory).join(".s.PGSQL.5432"), script))
});

/// The socket of a server that starts at the first call, and trusts every role; `None` when the test is to be skipped.
/// Its superuser is `postgres`. Tests run concurrently, so each should create its own database.
pub fn shared_server() -> Option<&'static Path> {
    SERVER.as_ref().map(|(socket, _)| socket.as_path())
}
