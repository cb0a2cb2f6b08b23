//! `ogel tier …`: what databases may hold in memory while they are awake.

use std::{path::PathBuf, process::ExitCode};

use anyhow::{Context, ensure};
use clap::{Subcommand, ValueEnum};
use fleet::tier::rules::Rules;
use fleet_sim::replay::replay;
use jiff::tz::TimeZone;
use ogel_api::platform::{Budget, BudgetStage, ComputeTier, Histories, SetTier, Tier, Why};
use reqwest::Method;
use serde_json::json;

use super::{
    print,
    text::{columns, sentence},
};
use crate::{layout::Layout, platform::Api, received::parse, target};

/// Options of `ogel tier`.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Show the tiers of a project's computes
    Show {
        /// Name or ID of the project [default: OGEL_PROJECT, the project set by `ogel use`, or main]
        project: Option<String>,
    },
    /// Set the tier of a project's computes, or return to automatic selection
    #[command(override_usage = "ogel tier set [OPTIONS] [PROJECT] <TIER>")]
    Set {
        /// Name or ID of the project [default: OGEL_PROJECT, the project set by `ogel use`, or main]
        #[arg(required = true)]
        project: Option<String>,
        /// Tier to set; `persistent` computes are never suspended automatically
        tier: Wanted,
        /// Apply to this branch only
        #[arg(long, short, value_name = "BRANCH")]
        branch: Option<String>,
    },
    /// Explain the tier and state of each compute of a project, and show its budget usage
    Explain {
        /// Name or ID of the project [default: OGEL_PROJECT, the project set by `ogel use`, or main]
        project: Option<String>,
    },
    /// Simulate another suspension policy on the recorded usage of recent weeks, and compare cold starts and idle hours
    Replay {
        /// TOML file with the thresholds to change, such as `idle = "5m"`, `habit_idle`, `heartbeat_idle`, `lead` or
        /// `patience`. The error for an unknown name lists all names
        #[arg(long, value_name = "FILE")]
        policy: Option<PathBuf>,
    },
}

#[derive(Clone, Copy, ValueEnum)]
enum Wanted {
    /// Select the tier automatically, based on usage
    Auto,
    /// Small cache, for rarely used databases
    Warm,
    /// Larger cache, for regularly used databases
    Hot,
    /// Largest cache, and never suspended automatically
    Persistent,
}

impl Wanted {
    fn tier(self) -> Option<Tier> {
        match self {
            Self::Auto => None,
            Self::Warm => Some(Tier::Warm),
            Self::Hot => Some(Tier::Hot),
            Self::Persistent => Some(Tier::Persistent),
        }
    }
}

fn name(tier: Tier) -> &'static str {
    match tier {
        Tier::Cold => "cold",
        Tier::Warm => "warm",
        Tier::Hot => "hot",
        Tier::Persistent => "persistent",
    }
}

/// Carries out `ogel tier`.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let api = Api::open(layout).await?;
    let root = async |project: &Option<String>| {
        let id = api.project(&target::name_or_id(layout, project.as_deref())?).await?.typed.id;
        anyhow::Ok(format!("/ogel/v1/projects/{id}"))
    };
    match &args.verb {
        Verb::Show { project } => {
            let tiers = api.get(&(root(project).await? + "/tier")).await?;
            let shown = table(&parse::<Vec<ComputeTier>>(tiers.clone())?);
            print(json, &tiers, |_| shown);
        }
        Verb::Set { project, tier, branch } => {
            let wanted = serde_json::to_value(SetTier { level: tier.tier(), branch: branch.clone() })?;
            let tiers = api.ask(Method::PUT, &(root(project).await? + "/tier"), Some(&wanted)).await?;
            let shown = table(&parse::<Vec<ComputeTier>>(tiers.clone())?);
            print(json, &tiers, |_| shown);
        }
        Verb::Explain { project } => {
            let root = root(project).await?;
            let tiers = api.get(&format!("{root}/tier")).await?;
            let why = api.get(&format!("{root}/why")).await?;
            let budget = api.get(&format!("{root}/budget")).await?;
            let text =
                explain(&parse::<Vec<_>>(tiers.clone())?, &parse::<Vec<_>>(why.clone())?, &parse(budget.clone())?);
            print(json, &json!({ "tiers": tiers, "why": why, "budget": budget }), |_| text);
        }
        Verb::Replay { policy } => {
            let histories: Histories = parse(api.get("/ogel/v1/habits").await?)?;
            show_replay(&histories, policy.as_ref(), json)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn table(tiers: &[ComputeTier]) -> String {
    let row = |tier: &ComputeTier| {
        let awake =
            if tier.level == Tier::Cold { format!("{} when running", name(tier.awake_level)) } else { String::new() };
        let share =
            tier.cpu_percent.map(|percent| format!("  {percent} % CPU share under contention")).unwrap_or_default();
        // After a start, and after a lower tier, it takes some minutes to get there.
        let in_the_end = Rules::DEFAULT.cache_mb(tier.awake_level) * tier.file_cache_scale.unwrap_or(1);
        let shrinks = tier.level != Tier::Cold && tier.file_cache_mb > in_the_end;
        let remark = match (tier.is_file_cache_set, shrinks) {
            (true, _) => ", set by ogel.file_cache_size".into(),
            (false, true) => format!(", shrinking to {in_the_end} MB"),
            (false, false) => String::new(),
        };
        let cache = format!("{} MB{remark}{share}", tier.file_cache_mb);
        [tier.branch.clone(), tier.endpoint.clone(), name(tier.level).into(), awake, cache]
    };
    columns(["branch", "compute", "tier", "", "file cache"], tiers.iter().map(row))
}

fn explain(tiers: &[ComputeTier], why: &[Why], budget: &Budget) -> String {
    let mut lines = Vec::new();
    for tier in tiers {
        let proposed = tier.proposed.map(|level| format!("; automatic selection would choose {}", name(level)));
        lines.extend(why.iter().find(|why| why.endpoint == tier.endpoint).map(sentence));
        let (level, proposed) = (name(tier.awake_level), proposed.unwrap_or_default());
        lines.push(format!("  {level} since {:.0}: {}{proposed}", tier.since, tier.because));
    }
    if budget.stage != BudgetStage::None {
        lines.push(budget.because.clone());
    }
    lines.join("\n")
}

fn show_replay(histories: &Histories, policy: Option<&PathBuf>, json: bool) -> anyhow::Result<()> {
    let databases: Vec<Vec<_>> = histories
        .databases
        .iter()
        .map(|database| database.hours.iter().map(|hour| (hour.at, hour.statements)).collect())
        .collect();
    let mut policies = vec![("present".to_owned(), Some(Rules::DEFAULT)), ("fixed 15 min".to_owned(), None)];
    if let Some(path) = policy {
        let text = std::fs::read_to_string(path).with_context(|| format!("could not read {}", path.display()))?;
        let rules: Rules = toml::from_str(&text).with_context(|| path.display().to_string())?;
        policies.insert(1, (path.display().to_string(), Some(rules)));
    }
    ensure!(
        databases.iter().any(|hours| hours.len() > 1),
        "not enough usage history to replay: no database has been used in two different hours yet"
    );
    let zone = TimeZone::get(&histories.time_zone).unwrap_or(TimeZone::UTC);
    let count = databases.len() as f64;
    let rows: Vec<_> = replay(&databases, &policies, &zone)
        .into_iter()
        .map(|(name, tally, weeks)| {
            let (met, idle_h) = (tally.met as f64 / weeks / count, tally.idle.as_secs_f64() / 3600.0 / weeks / count);
            (name, met, idle_h, tally.awake.iter().max().copied().unwrap_or_default())
        })
        .collect();
    let answer = rows.iter().map(|(name, met, idle_h, awake)| {
        json!({ "policy": name, "cold_starts": met, "idle_hours": idle_h, "awake_at_once": awake })
    });
    let answer = json!({ "databases": databases.len(), "per_week_and_database": answer.collect::<Vec<_>>() });
    print(json, &answer, |_| {
        let row = |(name, met, idle_h, awake): &(String, f64, f64, i32)| {
            [name.clone(), format!("{met:.2}"), format!("{idle_h:.2}"), awake.to_string()]
        };
        format!(
            "{}\nValues are per database and week, over {} databases. The first half of the usage history trains the \
             policy.",
            columns(["policy", ">cold starts", ">idle running hours", ">running at once"], rows.iter().map(row)),
            databases.len()
        )
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cache_that_shrinks_says_so() {
        let tier = |level, file_cache_mb| ComputeTier {
            endpoint: "ep".into(),
            branch: "main".into(),
            level,
            awake_level: Tier::Warm,
            since: "2026-12-22T15:00:00Z".parse().expect("a time"),
            because: "it has not been busy yet".into(),
            is_set: false,
            proposed: None,
            file_cache_mb,
            is_file_cache_set: false,
            file_cache_scale: None,
            cpu_percent: None,
        };
        assert!(table(&[tier(Tier::Warm, 487)]).ends_with("487 MB, shrinking to 256 MB"));
        assert!(table(&[tier(Tier::Warm, 256)]).ends_with(" 256 MB"));
        assert!(table(&[tier(Tier::Cold, 256)]).ends_with(" 256 MB"));
    }
}
