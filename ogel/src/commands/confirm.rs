//! Questions to whoever sits at the terminal. Nothing is lost without one, where somebody is there who can answer it.

use std::io::{self, IsTerminal, Write};

use anyhow::{Context, bail, ensure};

use crate::errors::Code;

/// Whether somebody sees a question, and can answer it. Scripts cannot.
pub fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Fails with `message` if no user can be prompted.
pub fn require_terminal(message: impl Into<String>) -> anyhow::Result<()> {
    ensure!(can_ask(), Code::ConfirmationRequired.error(message));
    Ok(())
}

/// Asks whether something shall be deleted; fails unless the answer is yes.
pub fn ask(what: &str) -> anyhow::Result<()> {
    if !is_agreed(&format!("Delete {what}?"))? {
        bail!("nothing was deleted");
    }
    Ok(())
}

/// Has the name of something typed again that cannot be taken back. A script says `--yes`.
pub fn for_good(what: &str, name: &str, yes: bool) -> anyhow::Result<()> {
    if yes {
        return Ok(());
    }
    require_terminal(format!("this command permanently deletes {what}; hint: confirm with --yes"))?;
    eprint!("Permanently delete {what}? This cannot be undone. Type {name}: ");
    io::stderr().flush()?;
    ensure!(read_line()?.trim() == name, "nothing was deleted");
    Ok(())
}

/// Whether the answer to a question is yes.
pub fn is_agreed(question: &str) -> anyhow::Result<bool> {
    eprint!("{question} Type yes: ");
    io::stderr().flush()?;
    Ok(read_line()?.trim() == "yes")
}

fn read_line() -> io::Result<String> {
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(answer)
}

/// Asks for something that nobody may see on the screen.
pub async fn secret(question: &str) -> anyhow::Result<String> {
    // First: what is typed at once must not be seen, nor lost.
    let hidden = Hidden::begin().context("could not turn off terminal echo")?;
    eprint!("{question}");
    io::stderr().flush()?;
    let answer = tokio::select! {
        answer = ogel_service::task::spawn_blocking(read_line) => answer??,
        // Whoever gives up gets the terminal back as it was. The one that reads would still be waited for.
        _ = tokio::signal::ctrl_c() => {
            drop(hidden);
            std::process::exit(130);
        }
    };
    drop(hidden);
    Ok(answer)
}

/// The terminal does not show what is typed until this is dropped.
struct Hidden(libc::termios);

impl Hidden {
    fn begin() -> io::Result<Self> {
        // SAFETY: all zeros are a valid termios, which is only numbers, and tcgetattr fills it in.
        let mut before: libc::termios = unsafe { std::mem::zeroed() };
        // SAFETY: `before` lives longer than the call, which keeps no pointer to it.
        if unsafe { libc::tcgetattr(libc::STDIN_FILENO, &raw mut before) } != 0 {
            return Err(io::Error::last_os_error());
        }
        set(&libc::termios { c_lflag: before.c_lflag & !libc::ECHO, ..before })?;
        Ok(Self(before))
    }
}

impl Drop for Hidden {
    fn drop(&mut self) {
        let _the_terminal_may_be_gone = set(&self.0);
        eprintln!();
    }
}

fn set(settings: &libc::termios) -> io::Result<()> {
    // SAFETY: tcsetattr only reads the settings.
    match unsafe { libc::tcsetattr(libc::STDIN_FILENO, libc::TCSAFLUSH, settings) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
