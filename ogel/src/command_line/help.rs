//! Groups the commands of `ogel --help` by task. clap itself supports only one heading for subcommands.

use clap::Command;

/// A visible command that is not listed here appears at the end.
const GROUPS: [(&str, &[&str]); 8] = [
    ("Cluster", &["up", "down", "restart", "status", "doctor", "logs", "notify", "service", "destroy"]),
    ("Connecting", &["psql", "url", "exec", "console", "login", "logout"]),
    ("Projects and access", &["project", "use", "database", "role", "key", "audit", "usage"]),
    ("Branches and history", &["branch", "snapshot", "history", "diff", "undo", "mask"]),
    ("PostgreSQL", &["compute", "tier", "replica", "slot", "extension", "upgrade"]),
    ("Diagnosis", &["why", "diagnose", "session", "server-log", "advise"]),
    ("Backup and migration", &["backup", "restore", "takeover", "recover", "import", "export"]),
    ("Advanced", &["store", "encryption", "pageserver", "safekeeper", "keys", "token", "api", "env"]),
];

pub fn group_commands(root: Command) -> Command {
    let order = || GROUPS.iter().flat_map(|(_, names)| names.iter());
    let mut visible: Vec<&Command> = root.get_subcommands().filter(|command| !command.is_hide_set()).collect();
    visible.sort_by_key(|command| order().position(|name| *name == command.get_name()).unwrap_or(usize::MAX));
    let entries = visible.into_iter().map(|command| {
        let aliases: Vec<String> = command.get_visible_aliases().map(str::to_owned).collect();
        let entry = Command::new(command.get_name().to_owned()).visible_aliases(aliases);
        entry.about(command.get_about().cloned().unwrap_or_default())
    });
    // One list, so that clap aligns and wraps all groups alike.
    let list = Command::new("ogel").max_term_width(110).disable_help_subcommand(true).subcommands(entries);
    let list = list.help_template("{subcommands}").render_help().to_string();

    let style = *root.get_styles().get_header();
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for line in list.lines() {
        let name = line.strip_prefix("  ").and_then(|entry| entry.split(' ').next());
        if let Some((heading, _)) = GROUPS.iter().find(|(_, names)| names.first().copied() == name) {
            template += &format!("\n{style}{heading}:{style:#}\n");
        }
        template += &format!("{line}\n");
    }
    root.help_template(format!("{template}\n{style}Options:{style:#}\n{{options}}{{after-help}}"))
}
