//! Accepts `--project` and `--branch` before a subcommand, and in place of a positional project or branch.
//!
//! A command line is first parsed as declared, so positionals always keep their meaning. If it fails because of one of
//! these options, it is parsed again with the positional argument redeclared as that option.

use std::ffi::OsString;

use clap::{
    Arg, ArgMatches, Command,
    error::{ContextKind, ContextValue, ErrorKind},
};

#[derive(Clone, Copy, PartialEq, Eq)]
struct Selector {
    long: &'static str,
    short: char,
}

const PROJECT: Selector = Selector { long: "project", short: 'p' };
const BRANCH: Selector = Selector { long: "branch", short: 'b' };

impl Selector {
    /// Recognizes `--project`, `--project=VALUE`, `-p`, `-pVALUE` and `-p=VALUE`, and the same for a branch.
    fn of_word(word: &str) -> Option<(Self, Option<&str>)> {
        [PROJECT, BRANCH].into_iter().find_map(|selector| {
            let long = word.strip_prefix("--").and_then(|rest| rest.strip_prefix(selector.long));
            let long = long.filter(|rest| rest.is_empty() || rest.starts_with('='));
            let rest = long.or_else(|| word.strip_prefix('-')?.strip_prefix(selector.short))?;
            Some((selector, (!rest.is_empty()).then(|| rest.strip_prefix('=').unwrap_or(rest))))
        })
    }

    /// The option that can replace this argument of the command with this path.
    fn of_positional(path: &[String], arg: &Arg) -> Option<Self> {
        match (path.first()?.as_str(), arg.get_id().as_str()) {
            // `ogel psql` declares its own options, because psql has -p and -b.
            (command, _) if command == "psql" || !arg.is_positional() => None,
            (_, "project" | "projects") => Some(PROJECT),
            (_, "branch")
            | ("branch" | "rm", "name")
            | ("replica", "replica")
            | ("logs", "nodes")
            | ("diff", "old") => Some(BRANCH),
            _ => None,
        }
    }
}

/// Changes each positional argument that an option can replace, in `command` and its subcommands.
fn change_positionals(command: Command, path: &[String], change: &impl Fn(Arg, Selector) -> Arg) -> Command {
    let command = command.mut_args(|arg| match Selector::of_positional(path, &arg) {
        Some(selector) => change(arg, selector),
        None => arg,
    });
    command.mut_subcommands(|sub| {
        let path = [path, &[sub.get_name().to_owned()]].concat();
        change_positionals(sub, &path, change)
    })
}

/// Mentions the options in the help texts of the positionals.
pub fn describe(root: Command) -> Command {
    change_positionals(root, &[], &|arg, Selector { long, short }| {
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        arg.help(format!("{help} [or: -{short}, --{long}]"))
    })
}

/// Moves each option that precedes the last subcommand to after it. Also returns the path of that subcommand.
fn move_to_subcommand(root: &Command, words: Vec<OsString>) -> (Vec<OsString>, Vec<String>) {
    let (mut command, mut path, mut moved) = (root, Vec::new(), Vec::new());
    let mut rest = words.into_iter().peekable();
    let mut kept: Vec<OsString> = rest.next().into_iter().collect();
    while command.has_subcommands()
        && let Some(word) = rest.peek().and_then(|word| word.to_str()).map(str::to_owned)
    {
        let length = match (command.find_subcommand(&word), Selector::of_word(&word)) {
            (Some(sub), _) => {
                path.push(sub.get_name().to_owned());
                command = sub;
                1
            }
            // A repeated option moves too, because clap refuses a repetition only within one subcommand.
            (_, Some((selector, value)))
                if command.get_arguments().all(|arg| arg.get_long() != Some(selector.long))
                    || moved.contains(&OsString::from(format!("--{}", selector.long))) =>
            {
                rest.next();
                moved.push(OsString::from(format!("--{}", selector.long)));
                moved.extend(value.map(OsString::from).or_else(|| rest.next()));
                0
            }
            (_, Some((_, value))) => 1 + usize::from(value.is_none()),
            _ if word == "--dir" => 2,
            _ if word == "--json" || word.starts_with("--dir=") => 1,
            _ => break,
        };
        kept.extend(rest.by_ref().take(length));
    }
    (kept.into_iter().chain(moved).chain(rest).collect(), path)
}

pub fn parse(root: impl Fn() -> Command, words: Vec<OsString>) -> Result<ArgMatches, clap::Error> {
    let mut command = root();
    let (words, path) = move_to_subcommand(&command, words);
    let mut as_options = Vec::new();
    loop {
        let error = match command.try_get_matches_from(&words) {
            Err(error) => error,
            matches => return matches,
        };
        let selector = match (error.kind(), error.get(ContextKind::InvalidArg)) {
            (ErrorKind::UnknownArgument, Some(ContextValue::String(word))) => {
                Selector::of_word(word).map(|found| found.0)
            }
            // Its optional project precedes the required tier.
            (ErrorKind::MissingRequiredArgument, _) if path == ["tier", "set"] => Some(PROJECT),
            _ => None,
        };
        let Some(selector) = selector.filter(|selector| !as_options.contains(selector)) else { return Err(error) };
        as_options.push(selector);
        command = change_positionals(root(), &[], &|arg, selector| match as_options.contains(&selector) {
            true => as_option(arg, selector),
            false => arg,
        });
    }
}

fn as_option(arg: Arg, Selector { long, short }: Selector) -> Arg {
    // In `ogel diff --branch dev @TIME`, the time would refer to the default branch.
    let conflicts = (arg.get_id() == "old").then_some("new");
    arg.long(long).short(short).num_args(1).required(false).conflicts_with_all(conflicts)
}
