//! `/ogel/v1/usage`: what was used, by day, and what it costs.

mod storage;

use std::collections::BTreeMap;

use axum::{Json, extract::State};
use control_plane_catalog::{
    deleted,
    names::{self, Name},
    problem::Problem,
    usage,
};
use control_plane_core::{
    access,
    usage::hours::{hour_of, month},
};
use fleet::meter::Meter;
use jiff::{Timestamp, tz::TimeZone};
use ogel_api::{
    usage::{AskedUsage, Line, Usage},
    v2::Right,
};
use ogel_service::http::described::get;
use rust_decimal::Decimal;

use super::{QueryParams, Routes, Server};

const HOURS_OF_A_DAY: i64 = 24;

pub fn routes() -> Routes {
    Routes::default().at("/usage", get("Returns resource usage and its cost.", show).needs(Right::Read))
}

async fn show(State(parts): Server, QueryParams(asked): QueryParams<AskedUsage>) -> Result<Json<Usage>, Problem> {
    let now = Timestamp::now();
    let (begin, end) = month(now)?;
    let (from, to) = (hour_of(asked.from.unwrap_or(begin)), hour_of(asked.to.unwrap_or(now)) + 1);
    if from >= to {
        return Err(Problem::bad_request("invalid time range: `from` must be before `to`"));
    }
    let found = parts.store.with_late_copy(move |tx| {
        let lines = usage::lines(tx, from, to)?;
        let hidden = deleted::stored(tx, Timestamp::MAX)?;
        let ids = lines.iter().flat_map(|line| [&line.project, &line.branch]);
        let names = names::of_all(tx, ids.chain(hidden.iter().map(|one| &one.project)))?;
        Ok((lines, hidden, names))
    });
    let (lines, hidden, names) = found.await?;
    let name = |id: &String| names.get(id);
    let is_wanted = |project: &String| {
        let is_it = |named: &String| named == project || name(project).and_then(Name::now).as_ref() == Some(named);
        access::sees(project) && asked.project.as_ref().is_none_or(is_it)
    };
    let deleted_bytes = hidden.iter().filter(|one| is_wanted(&one.project)).map(|one| one.kib * 1024).sum();
    // Each hour is billed at its own price, and money is added up exactly.
    let mut days: BTreeMap<(i64, String, String, Meter), (u64, Decimal)> = BTreeMap::new();
    for line in lines.into_iter().filter(|line| is_wanted(&line.project)) {
        let cost = parts.prices.at(line.hour).of(line.meter, line.amount);
        let key = (line.hour.div_euclid(HOURS_OF_A_DAY), line.project, line.branch, line.meter);
        let sum = days.entry(key).or_default();
        *sum = (sum.0.saturating_add(line.amount), sum.1 + cost);
    }
    let cost: Decimal = days.values().map(|(_, cost)| *cost).sum();
    let shown = days.into_iter().map(|((day, project, branch, meter), (amount, cost))| {
        let began = Timestamp::from_second(day * HOURS_OF_A_DAY * 3600).map_err(Problem::internal)?;
        let day = TimeZone::UTC.to_datetime(began).date().to_string();
        Ok(Line {
            day,
            project_name: name(&project).and_then(Name::now),
            former_project_name: name(&project).and_then(Name::former),
            project,
            former_branch_name: name(&branch).and_then(Name::former),
            branch,
            meter: meter.name().to_owned(),
            amount,
            cost: cost.to_string(),
        })
    });
    let lines = shown.collect::<Result<Vec<_>, Problem>>()?;
    let at = |hour: i64| Timestamp::from_second(hour * 3600).map_err(Problem::bad_request);
    let is_this_month = asked.from.is_none() && asked.to.is_none();
    let forecast = is_this_month.then(|| {
        let (all, gone) = (hour_of(end) - hour_of(begin), to - from);
        (cost * Decimal::from(all) / Decimal::from(gone)).round_dp(2).to_string()
    });
    let currency = parts.prices.currency.clone();
    let (from, to) = (at(from)?, at(to)?);
    let storage = if to > now { Some(storage::report(&parts, asked.project).await?) } else { None };
    Ok(Json(Usage { from, to, currency, cost: cost.to_string(), forecast, deleted_bytes, lines, storage }))
}
