//! `ogel psql` and `ogel url`.

mod own_options;
mod packed;

use std::{
    ffi::OsString,
    io::{IsTerminal, Write},
    os::unix::process::CommandExt,
    path::Path,
    process::{Command, ExitCode, Stdio},
};

use anyhow::{Context, ensure};
use ogel_api::{branches::ReachBranch, roles::SuperuserSession};
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    signal::unix::{SignalKind, signal},
};

use super::{
    branch_verb::read,
    clock_skew::TimeTarget,
    direct_port,
    place::{self, MISLEADING},
    print, replica, say,
};
use crate::{
    client::Client,
    cluster::Branch,
    errors::Code,
    install::Install,
    layout::Layout,
    platform::Sql,
    protocol::{Request, answers::Address},
    target::{MAIN, Named, Project, Target, local_branch},
};
use own_options::OwnOptions;

/// Options of psql that take a value.
const WITH_VALUE: &str = "cdfFhLopPRTUv";
/// Long options of psql that matter here, as short ones.
const LONG: [(&str, char); 6] =
    [("command", 'c'), ("file", 'f'), ("list", 'l'), ("username", 'U'), ("version", 'V'), ("help", '?')];
/// psql's own code for a script with errors.
const FAILED: u8 = 3;

/// Options of `ogel psql`.
#[derive(clap::Args)]
pub struct Args {
    /// Query a past point in time, read-only: "5 minutes ago", a time (2026-11-21T10:59Z) or an LSN (0/16B3740)
    #[arg(long, value_name = "LSN|TIME")]
    at: Option<String>,
    /// Connect to a read replica of the branch; a replica ID can be specified instead of the branch
    #[arg(long)]
    replica: bool,
    /// Connect as a superuser for this session only; requires an unrestricted key
    #[arg(long)]
    superuser: bool,
    /// Name or ID of the project; -p PROJECT also works, but -p NUMBER is psql's port [default: OGEL_PROJECT, the
    /// project set by `ogel use`, or main]
    #[arg(long, value_name = "PROJECT")]
    project: Option<String>,
    /// The same as the argument BRANCH; -b is psql's option --echo-errors
    #[arg(long = "branch", value_name = "BRANCH")]
    branch_option: Option<String>,
    /// Branch to connect to [default: main, or the project's default branch]
    #[arg(allow_hyphen_values = true)]
    branch: Option<String>,
    /// Arguments for psql, for example -d DATABASE -U ROLE. Everything after -- is passed to psql unchanged
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "PSQL ARGUMENTS")]
    psql: Vec<String>,
}

impl Args {
    /// What was typed besides our own options, and how much of it stands before `--`, which is taken out. An option of psql may stand where the branch would.
    fn words(&self, command_line: impl Iterator<Item = OsString>) -> (Vec<String>, usize) {
        let mut words: Vec<String> = self.branch.iter().chain(&self.psql).cloned().collect();
        let typed: Vec<OsString> = command_line.collect();
        let (mut dashes, all) = (0, typed.iter().filter(|word| *word == "--").count());
        words.iter().for_each(|word| dashes += usize::from(word == "--"));
        // clap leaves it in place when it stands behind what it has taken for psql's.
        if dashes == all && all > 0 {
            let at = words.iter().position(|word| word == "--").unwrap_or_default();
            words.remove(at);
        }
        let behind = typed.iter().skip_while(|word| *word != "--").skip(1).count();
        let own = words.len().saturating_sub(behind);
        (words, own)
    }
}

/// The branch, if one is named, and psql's arguments. `own` words stand before `--`; the first of them is the branch, unless it is an option.
fn split(words: &[String], own: usize) -> (Option<&str>, &[String]) {
    match words.split_first() {
        Some((branch, psql)) if own > 0 && !branch.starts_with('-') => (Some(branch), psql),
        _ => (None, words),
    }
}

/// Options of `ogel url`.
#[derive(clap::Args)]
pub struct UrlArgs {
    #[command(flatten)]
    named: Named,
    /// Branch to connect to [default: main, or the project's default branch]
    branch: Option<String>,
    /// Print a connection string for the proxy, which pools connections and requires a password. Projects other than
    /// the local project always use the proxy
    #[arg(long)]
    pooled: bool,
    /// The role to connect as [default: the owner of the database, or the administrative role if the owner's password is
    /// not stored]
    #[arg(long)]
    role: Option<String>,
    /// The database to connect to [default: the first database of the branch]
    #[arg(long)]
    database: Option<String>,
}

/// Runs psql on a branch, or on a moment of the past.
pub async fn run(layout: &Layout, args: &Args) -> anyhow::Result<ExitCode> {
    let (words, own) = args.words(std::env::args_os());
    let options = OwnOptions::take(words, own);
    let (branch, arguments) = split(&options.words, options.own);
    let named = args.branch_option.as_deref().or(options.branch.as_deref());
    ensure!(
        branch.is_none() || named.is_none(),
        Code::Usage.error("the branch is specified both as an argument and with --branch")
    );
    let branch = branch.or(named);
    if let Some(database) = options.after_echo_errors().filter(|_| branch.is_none()) {
        say(&format!(
            "warning: -b is psql's option --echo-errors, so {database:?} is a database of the default branch; hint: to \
             select a branch, use --branch"
        ));
    }
    let at = read(args.at.as_deref().or(options.at.as_deref()))?;
    let project = args.project.as_deref().or(options.project.as_deref());
    let is_superuser = args.superuser || options.superuser;
    ensure!(
        !is_superuser || !(at.is_some() || args.replica || options.replica || self::options(arguments).contains(&'U')),
        Code::Usage.error("--superuser cannot be used with --at, --replica or a user name")
    );
    if args.replica || options.replica {
        ensure!(at.is_none(), "--at and --replica cannot be used together");
        let (project, url) = replica::connect(layout, project, branch).await?;
        let own = project.is_here().then(Install::find).transpose()?;
        let program = own.map_or_else(|| Install::client("psql"), |install| install.newest().program("psql"));
        return psql(&program, (&url, project.api.sql.as_ref()), arguments, None::<()>).await;
    }
    match Target::find(layout, project).await? {
        Target::Project(project) if is_superuser => as_superuser(&project, branch, arguments).await,
        Target::Project(project) => on_project(&Install::client("psql"), &project, (branch, at), arguments).await,
        Target::Local => {
            let branch = local_branch(layout, branch.unwrap_or(MAIN), "ogel psql -p PROJECT").await?;
            on_local(layout, &Install::find()?.newest().program("psql"), (&branch, at), arguments).await
        }
    }
}

async fn as_superuser(project: &Project, branch: Option<&str>, arguments: &[String]) -> anyhow::Result<ExitCode> {
    let (mut hangup, mut terminate) = (signal(SignalKind::hangup())?, signal(SignalKind::terminate())?);
    let SuperuserSession { branch_id, role, connection_string } =
        project.tell(&project.branch(branch).await?, "superuser-sessions", &json!({})).await?;
    let (program, url) = (Install::client("psql"), connection_string.unwrap_or_default());
    let status = tokio::select! {
        status = psql(&program, (&url, project.api.sql.as_ref()), arguments, Some(())) => status,
        _ = hangup.recv() => Ok(ExitCode::from(129)),
        _ = terminate.recv() => Ok(ExitCode::from(143)),
    };
    let path = format!("/ogel/v1/projects/{}/branches/{branch_id}/superuser-sessions/{role}", project.id);
    let closed = project.api.ask(reqwest::Method::DELETE, &path, None).await;
    // The control plane drops the role of a revoked or expired key.
    if closed.as_ref().is_err_and(|error| crate::platform::Refused::is(error, reqwest::StatusCode::UNAUTHORIZED)) {
        return status;
    }
    closed
        .with_context(|| format!("psql has exited, but could not drop the role {role}, which expires within 12 hours"))
        .and(status)
}

async fn on_project(
    program: &Path,
    project: &Project,
    (branch, at): (Option<&str>, Option<String>),
    arguments: &[String],
) -> anyhow::Result<ExitCode> {
    let sql = project.api.sql.as_ref();
    let Some(at) = at else {
        return psql(program, (&reach(project, branch).await?, sql), arguments, None::<()>).await;
    };
    project.warn_if_gone(branch, &at).await?;
    say("starting a temporary compute for the point-in-time query");
    let (seen, held) = project.look(branch, &at).await?;
    say(&format!("{} as of {}", branch.unwrap_or(&project.name), seen.lsn));
    psql(program, (&seen.connection_string, sql), arguments, Some(held)).await
}

/// How the administrative role connects to a branch of a project. One that is off is started: whoever names it wants it.
pub async fn reach(project: &Project, branch: Option<&str>) -> anyhow::Result<String> {
    let mut reached = project.reach_as_admin(branch, false).await?;
    if reached.is_off {
        say(&format!("starting the compute of {}", reached.branch));
        reached = project.reach_as_admin(branch, true).await?;
    }
    if reached.waiting_clients > 0 {
        say(&format!(
            "warning: all connections to {} are in use, and clients are waiting; hint: terminate leaked sessions on the \
             console's Queries screen, or with `ogel psql --superuser`",
            reached.branch
        ));
    }
    Ok(reached.connection_string)
}

async fn on_local(
    layout: &Layout,
    program: &Path,
    (branch, at): (&Branch, Option<String>),
    arguments: &[String],
) -> anyhow::Result<ExitCode> {
    // Its port may be another program's while the compute does not run.
    let mut client = Client::connect_running(layout).await?;
    let Some(at) = at else {
        let request = Request::Connect { branch: branch.name.clone(), start: true };
        client.ask::<Address>(&request, say).await?;
        let url = direct_port::connection_string(layout, branch).await?;
        return psql(program, (&url, None), arguments, None::<()>).await;
    };
    let (project, branch) = (Project::local(layout).await?, branch.name.as_str());
    project.warn_if_gone(Some(branch), &at).await?;
    say(&format!("starting a compute at {at}"));
    let (time, result) = (TimeTarget::new(layout, branch, Some(&at)), project.look(Some(branch), &at).await);
    let ((seen, held), left_out) = TimeTarget::check(time, result, |(seen, _)| Some(seen.lsn)).await?;
    if let Some(left_out) = left_out {
        say(&format!(
            "{left_out}; hint: to include them, query branch {} with --at {}",
            left_out.state, left_out.until
        ));
    }
    say(&format!("{branch} as of {}", seen.lsn));
    psql(program, (&seen.connection_string, project.api.sql.as_ref()), arguments, Some(held)).await
}

/// psql's options among its arguments, as short ones. A role may also stand as the second word.
fn options(args: &[String]) -> Vec<char> {
    let (mut found, mut names, mut is_value) = (Vec::new(), 0, false);
    for arg in args {
        if std::mem::take(&mut is_value) {
            continue;
        }
        if let Some(long) = arg.strip_prefix("--") {
            let name = long.split('=').next().unwrap_or_default();
            found.extend(LONG.iter().find(|(known, _)| *known == name).map(|(_, short)| *short));
        } else if let Some(group) = arg.strip_prefix('-') {
            let end = group.find(|letter: char| WITH_VALUE.contains(letter));
            found.extend(group[..end.map_or(group.len(), |end| end + 1)].chars());
            is_value = end.is_some_and(|end| end + 1 == group.len());
        } else {
            names += 1;
            found.extend((names == 2).then_some('U'));
        }
    }
    found
}

/// Becomes psql, unless something has to be done when it has ended: `until_then` is kept so long. The environment tells psql where to connect, because its
/// arguments override that, one by one.
async fn psql<T>(
    program: &Path,
    (url, sql): (&str, Option<&Sql>),
    args: &[String],
    until_then: Option<T>,
) -> anyhow::Result<ExitCode> {
    let mut command = Command::new(program);
    let options = options(args);
    let own = std::env::var("PGOPTIONS").unwrap_or_default();
    // Another role has another password.
    let variables = place::variables(url, &own, sql)?.into_iter();
    command.envs(variables.filter(|(name, _)| *name != "PGPASSWORD" || !options.contains(&'U')));
    for name in MISLEADING.into_iter().chain(ogel_object_store::encryption::KEY_VARIABLES) {
        command.env_remove(name);
    }
    let cannot_run = || match program.is_absolute() {
        true => format!("could not run {}", program.display()),
        false => "could not find psql; hint: install it, or connect from another machine with the string that `ogel \
             project url` prints"
            .to_owned(),
    };
    let reads_script = !std::io::stdin().is_terminal() && !options.iter().any(|option| "cflV?".contains(*option));
    if !reads_script && until_then.is_none() {
        let error = command.args(args).exec();
        return Err(error).with_context(cannot_run);
    }
    // Ctrl-C cancels what psql runs. It must not end this process, which psql needs.
    let _not_for_us = signal(SignalKind::interrupt())?;
    if reads_script {
        packed::refuse_packed(std::io::stdin())?;
        // So psql names the lines.
        command.args(["-f", "-"]).stderr(Stdio::piped());
    }
    command.args(args);
    let mut child = tokio::process::Command::from(command).spawn().with_context(cannot_run)?;
    let mut failures = Failures::default();
    if let Some(said) = child.stderr.take() {
        let (mut said, mut line) = (BufReader::new(said), Vec::new());
        while said.read_until(b'\n', &mut line).await? > 0 {
            let _nobody_may_listen = std::io::stderr().write_all(&line);
            failures.note(&String::from_utf8_lossy(&line));
            line.clear();
        }
    }
    let status = child.wait().await?;
    drop(until_then);
    let code = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
    if let Some(text) = failures.text() {
        say(&text);
        return Ok(ExitCode::from(if code == 0 { FAILED } else { code }));
    }
    Ok(ExitCode::from(code))
}

/// Which statements of a script have failed. psql goes on behind them, and ends as if all was well.
#[derive(Default)]
struct Failures {
    count: u32,
    first_line: String,
    is_encoding: bool,
}

impl Failures {
    /// Looks at a line that psql has written to standard error.
    fn note(&mut self, said: &str) {
        let Some((line, message)) = said.strip_prefix("psql:<stdin>:").and_then(|rest| rest.split_once(": ")) else {
            return;
        };
        if !["ERROR:", "FATAL:", "PANIC:", "error:"].iter().any(|level| message.starts_with(level)) {
            return;
        }
        if self.count == 0 {
            line.clone_into(&mut self.first_line);
        }
        self.count += 1;
        self.is_encoding |= message.contains("invalid byte sequence for encoding \"UTF8\"");
    }

    fn text(&self) -> Option<String> {
        let Self { count, first_line, is_encoding } = self;
        let what = match count {
            0 => return None,
            1 => format!("1 statement failed, in line {first_line}"),
            _ => format!("{count} statements failed, the first in line {first_line}"),
        };
        let advice = "; the input is not UTF-8; hint: if it is Latin-1, run this command with PGCLIENTENCODING=LATIN1";
        let import = "; hint: to load a dump with its roles and owners, use `ogel import FILE`";
        Some(what + if *is_encoding { advice } else { import })
    }
}

/// Prints the connection string.
pub async fn url(layout: &Layout, args: &UrlArgs, json: bool) -> anyhow::Result<ExitCode> {
    let way =
        ReachBranch { start: false, pooled: args.pooled, role: args.role.clone(), database: args.database.clone() };
    let (branch, url) = match Target::find(layout, args.named.project.as_deref()).await? {
        Target::Local if args.pooled || way.role.is_some() || way.database.is_some() => {
            let reached = Project::local(layout).await?.reach_by(args.branch.as_deref(), way).await?;
            (reached.branch, reached.connection_string)
        }
        Target::Local => {
            let branch = local_branch(layout, args.branch.as_deref().unwrap_or(MAIN), "ogel url -p PROJECT").await?;
            let url = match serves(layout, &branch).await {
                Ok(()) => direct_port::connection_string(layout, &branch).await?,
                Err(error) => {
                    say(&format!("branch {} is not currently available at this address: {error:#}", branch.name));
                    branch.url()
                }
            };
            (branch.name, url)
        }
        Target::Project(project) => {
            let way = ReachBranch { pooled: args.pooled || project.api.sql.is_some(), ..way };
            let reached = project.reach_by(args.branch.as_deref(), way).await?;
            if reached.is_off {
                let start = format!("ogel compute start {} -p {}", reached.branch, project.typed());
                say(&format!(
                    "connections to {} are refused: its compute is stopped; hint: start it with `{start}`",
                    reached.branch
                ));
            }
            (reached.branch, reached.connection_string)
        }
    };
    place::warn_of_missing_password(&url, &branch, args.named.project.as_deref());
    print(json, &json!({ "branch": branch, "connection_string": url }), |_| url.clone());
    Ok(ExitCode::SUCCESS)
}

/// Whether the compute of a branch runs; if not, why and what to do.
async fn serves(layout: &Layout, branch: &Branch) -> anyhow::Result<()> {
    let mut client = Client::connect_running(layout).await?;
    client.ask::<Address>(&Request::Connect { branch: branch.name.clone(), start: false }, |_| {}).await.map(drop)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn what_is_not_ours_is_for_psql() {
        for (typed, at, branch, psql) in [
            ("", None, None, ""),
            ("dev", None, Some("dev"), ""),
            ("-c select", None, None, "-c select"),
            ("dev -U app -d shop", None, Some("dev"), "-U app -d shop"),
            ("-- template1 reader", None, None, "template1 reader"),
            ("main -- -Atc select template1 reader", None, Some("main"), "-Atc select template1 reader"),
            ("-d shop -- -c select", None, None, "-d shop -c select"),
            ("dev -d shop -- -c select", None, Some("dev"), "-d shop -c select"),
            ("dev -- -d shop -- -x", None, Some("dev"), "-d shop -- -x"),
            ("dev --at 0/1 -- -c x", Some("0/1"), Some("dev"), "-c x"),
            ("--at 0/1 dev", Some("0/1"), Some("dev"), ""),
            ("--at 0/1 -Atc x", Some("0/1"), None, "-Atc x"),
            ("--project shop -c select", None, None, "-c select"),
            ("--project shop dev -- -c select", None, Some("dev"), "-c select"),
            ("-p 5433", None, None, "-p 5433"),
        ] {
            let line = || ["psql"].into_iter().chain(typed.split_whitespace());
            let args = Line::try_parse_from(line()).unwrap_or_else(|error| panic!("{typed}: {error}")).args;
            let (words, own) = args.words(line().map(Into::into));
            let (found, rest) = split(&words, own);
            assert_eq!((args.at.as_deref(), found, rest.join(" ").as_str()), (at, branch, psql), "{typed}");
        }
    }

    #[test]
    fn what_psql_is_told_is_understood() {
        for (typed, expected) in [
            ("-Atc select", "Atc"),
            ("-d f -U c", "dU"),
            ("-df --command=x -vf=c", "dcv"),
            ("template1 reader", "U"),
            ("--username reader -X", "UX"),
            ("-qX", "qX"),
        ] {
            let args: Vec<String> = typed.split(' ').map(Into::into).collect();
            assert_eq!(options(&args).into_iter().collect::<String>(), expected, "{typed}");
        }
    }

    #[test]
    fn failed_statements_of_a_script_are_counted() {
        let mut failures = Failures::default();
        for line in
            ["psql:<stdin>:3: NOTICE:  it is there\n", "ERROR:  of a program\n", "psql:<stdin>:4: HINT:  ERROR:\n"]
        {
            failures.note(line);
        }
        assert_eq!(failures.text(), None);
        failures.note("psql:<stdin>:12: ERROR:  invalid byte sequence for encoding \"UTF8\": 0xfc\n");
        failures.note("psql:<stdin>:14: error: invalid command \\x\n");
        let text = failures.text().expect("two");
        assert!(text.starts_with("2 statements failed, the first in line 12; the input is not UTF-8"), "{text}");
    }
}
