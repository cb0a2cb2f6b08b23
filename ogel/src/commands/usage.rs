//! `ogel usage`: what projects have used, and what that costs.

mod storage;

use std::{collections::BTreeMap, process::ExitCode};

use anyhow::Context;
use jiff::{Timestamp, ToSpan, civil::Date, tz::TimeZone};
use ogel_api::usage::{Line, Usage};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::{print, text::columns};
use crate::{layout::Layout, platform::Api};

/// Options of `ogel usage`.
#[derive(clap::Args)]
pub struct Args {
    /// Month to report, such as 2026-11 [default: the current month, with a cost forecast]
    #[arg(long, value_name = "YEAR-MONTH")]
    month: Option<String>,
    /// Report only this project
    #[arg(long, short, value_name = "NAME")]
    project: Option<String>,
    /// Print CSV in the FOCUS 1.4 format, for cost management tools
    #[arg(long)]
    focus: bool,
}

/// Prints it by project.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let mut query = Vec::new();
    if let Some(month) = &args.month {
        let first: Date = format!("{month}-01")
            .parse()
            .with_context(|| format!("invalid month {month:?}; hint: use the form 2026-11"))?;
        let at = |date: Date| Ok::<_, anyhow::Error>(TimeZone::UTC.to_timestamp(date.at(0, 0, 0, 0))?);
        // The last hour is meant by any moment in it.
        let end = at(first.checked_add(1.month())?)?.checked_sub(1.second())?;
        query.extend([format!("from={}", at(first)?), format!("to={end}")]);
    }
    if let Some(project) = &args.project {
        query.push(format!("project={}", utf8_percent_encode(project, NON_ALPHANUMERIC)));
    }
    let api = Api::open(layout).await?;
    let answer = api.get(&format!("/ogel/v1/usage?{}", query.join("&"))).await?;
    let usage: Usage =
        serde_json::from_value(answer.clone()).context("could not parse the response of the control plane")?;
    // One that is deleted is still on the bill of its month.
    if let Some(project) = args.project.as_ref().filter(|_| usage.lines.is_empty()) {
        api.project(project).await?;
    }
    if args.focus {
        super::line(&focus(&usage));
    } else {
        print(json, &answer, |_| table(&usage));
    }
    Ok(ExitCode::SUCCESS)
}

fn table(usage: &Usage) -> String {
    let mut projects: BTreeMap<String, (BTreeMap<&str, u64>, f64)> = BTreeMap::new();
    for line in &usage.lines {
        let deleted = || line.former_project_name.as_ref().map(|name| format!("{name} (deleted)"));
        let name = line.project_name.clone().or_else(deleted).unwrap_or_else(|| line.project.clone());
        let project = projects.entry(name).or_default();
        *project.0.entry(&line.meter).or_default() += line.amount;
        project.1 += line.cost.parse::<f64>().unwrap_or_default(); // shown only
    }
    let hours = |seconds: u64| seconds as f64 / 3600.0;
    let rows = projects.into_iter().map(|(name, (amounts, cost))| {
        let amount = |meter| amounts.get(meter).copied().unwrap_or_default();
        let (awake, cpu) = (hours(amount("awake_s")), hours(amount("cpu_ms")) / 1000.0);
        let memory = hours(amount("memory_mib_s")) * 1.048_576 / 1000.0;
        let data = amount("data_kib_h") as f64 * 1024.0 / 1e9;
        let sent = amount("sent_bytes") as f64 / 1e9;
        let [cpu, memory, data, sent] = [cpu, memory, data, sent].map(|value| format!("{value:.3}"));
        [name, format!("{awake:.2}"), cpu, memory, data, sent, format!("{cost:.4}")]
    });
    let cost = format!(">{}", usage.currency);
    let headings = ["project", ">running h", ">vCPU h", ">memory GB h", ">data GB h", ">sent GB", &cost];
    let mut text = columns(headings, rows) + "\n";
    // It is what is hidden now, which says nothing of a month that is over.
    if usage.deleted_bytes > 0 && usage.to > Timestamp::now() {
        text += &format!(
            "{:.3} GB of deleted data are billed for as long as they can be undeleted; see `ogel project list \
             --deleted` and `ogel branch list --deleted`\n",
            usage.deleted_bytes as f64 / 1e9
        );
    }
    let all = usage.cost.parse::<f64>().unwrap_or_default();
    let forecast = usage.forecast.as_ref().map(|cost| format!("; forecast for the whole month: {cost}"));
    text +=
        &format!("from {} to {}: {all:.4} {}{}", usage.from, usage.to, usage.currency, forecast.unwrap_or_default());
    match &usage.storage {
        Some(stored) => format!("{text}\n\n{}", storage::table(stored, &usage.currency, Timestamp::now())),
        None => text,
    }
}

/// The columns that FOCUS 1.4 demands, and those that say what was used.
const COLUMNS: &str = "BilledCost,BillingAccountId,BillingAccountName,BillingCurrency,BillingPeriodEnd,BillingPeriodStart,ChargeCategory,ChargeClass,ChargeDescription,ChargePeriodEnd,ChargePeriodStart,ConsumedQuantity,ConsumedUnit,ContractedCost,EffectiveCost,HostProviderName,InvoiceIssuerName,ListCost,PricingQuantity,PricingUnit,ResourceId,ServiceCategory,ServiceName,ServiceProviderName,SkuId,SubAccountId,SubAccountName";

fn focus(usage: &Usage) -> String {
    let rows = usage.lines.iter().filter_map(|line| row(line, &usage.currency));
    [COLUMNS.to_owned()].into_iter().chain(rows).collect::<Vec<_>>().join("\n")
}

fn row(line: &Line, currency: &str) -> Option<String> {
    let day: Date = line.day.parse().ok()?;
    let at = |date: Date| format!("{date}T00:00:00Z");
    let (month, next) = (day.first_of_month(), day.first_of_month().checked_add(1.month()).ok()?);
    let (what, unit, service) = match line.meter.as_str() {
        "awake_s" => ("Time awake", "Seconds", "Databases"),
        "cpu_ms" => ("Processor time", "Seconds", "Databases"),
        "memory_mib_s" => ("Memory", "MiB-Seconds", "Databases"),
        "data_kib_h" => ("Data", "KiB-Hours", "Storage"),
        "sent_bytes" => ("Data sent to clients", "B", "Networking"),
        other => (other, "Units", "Databases"),
    };
    // Of times shorter than a second, FOCUS 1.2 has none.
    let amount = match line.meter.as_str() {
        "cpu_ms" => format!("{}.{:03}", line.amount / 1000, line.amount % 1000),
        _ => line.amount.to_string(),
    };
    let cost = line.cost.as_str();
    let (month, next, begin, end) = (at(month), at(next), at(day), at(day.tomorrow().ok()?));
    let name =
        without_formula(line.project_name.as_deref().or(line.former_project_name.as_deref()).unwrap_or_default());
    let fields = [
        cost,
        "local",
        "OgelBase",
        currency,
        &next,
        &month,
        "Usage",
        "",
        what,
        &end,
        &begin,
        &amount,
        unit,
        cost,
        cost,
        "OgelBase",
        "OgelBase",
        cost,
        &amount,
        unit,
        &line.branch,
        service,
        "OgelBase",
        "OgelBase",
        &line.meter,
        &line.project,
        &name,
    ];
    Some(fields.map(quoted).join(","))
}

/// Prefixes an apostrophe to text that a spreadsheet would evaluate as a formula.
fn without_formula(text: &str) -> String {
    let is_formula = text.trim_start().starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
    if is_formula { format!("'{text}") } else { text.to_owned() }
}

/// As RFC 4180 has it.
fn quoted(field: &str) -> String {
    match field.contains([',', '"', '\n', '\r']) {
        true => format!("\"{}\"", field.replace('"', "\"\"")),
        false => field.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_all_columns_and_names_stay_whole() {
        let line = Line {
            day: "2026-12-31".into(),
            project: "calm-river-01234567".into(),
            project_name: Some("a, \"b\"".into()),
            former_project_name: None,
            branch: "br-a-b-c".into(),
            former_branch_name: None,
            meter: "cpu_ms".into(),
            amount: 12_007,
            cost: "0.0001".into(),
        };
        let text = row(&line, "USD").expect("a row");
        assert!(text.ends_with(",\"a, \"\"b\"\"\""), "{text}");
        assert_eq!(text.matches(',').count() - 1, COLUMNS.matches(',').count());
        assert!(text.contains("2027-01-01T00:00:00Z,2026-12-01T00:00:00Z"), "{text}");
        assert!(text.contains(",12.007,Seconds,"), "{text}");
        let deleted = Line { project_name: None, former_project_name: Some("=1+1".into()), ..line };
        assert!(row(&deleted, "USD").expect("a row").ends_with(",'=1+1"));
    }
}
