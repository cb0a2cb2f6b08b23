//! How projects stand with what they may use in a month. `fleet::budget` has the rules.
//!
//! | stage | what happens | where |
//! |---|---|---|
//! | near, beyond | computes sleep sooner, maintenance or not | `computes/suspend/idle.rs` |
//! | near, beyond | nothing is woken ahead of its users | `computes/wake_ahead.rs` |
//! | used up, with `stops` | logins and starts are refused | [`Budgets::check`] |
//! | used up, with `stops` | a compute that was lost stays asleep | `computes/start_missing.rs` |

use std::{collections::HashMap, sync::Arc};

use control_plane_catalog::{Project, Record, Store, find, problem::Problem, usage};
use fleet::{
    budget::{self, Spent, Stage},
    meter::Meter,
};
use jiff::Timestamp;
use ogel_api::platform::{Budget, BudgetStage, Limits};
use parking_lot::Mutex;
use rusqlite::Transaction;
use rust_decimal::Decimal;

use super::{
    hours::{hour_of, month},
    prices::PriceList,
};

/// The stages of the projects that have a budget, and of their computes.
#[derive(Default)]
struct Stages {
    by_project: HashMap<String, Stage>,
    by_endpoint: HashMap<String, Stage>,
    warnings: Vec<BudgetWarning>,
}

/// A project that has used at least 80% of its budget.
#[derive(Clone)]
pub struct BudgetWarning {
    pub project: String,
    pub name: String,
    pub is_exhausted: bool,
    /// The amount used, and its consequence.
    pub text: String,
}

pub struct Budgets {
    store: Store,
    prices: Arc<PriceList>,
    stages: Mutex<Stages>,
    /// Held during a review, so that one of old limits never ends after one of new limits.
    reviewing: tokio::sync::Mutex<()>,
}

/// What a project has used, for each period of one price.
type Used = Vec<Vec<(Meter, u64)>>;

fn budget_of(limits: &Limits) -> budget::Budget {
    let cost = limits.cost.as_ref().and_then(|text| text.parse().ok());
    budget::Budget { awake_hours: limits.awake_hours, cost, stops: limits.stops }
}

fn used(tx: &Transaction<'_>, project: &str, periods: &[(i64, i64)]) -> Result<Used, Problem> {
    periods.iter().map(|(from, to)| usage::sums(tx, project, *from, *to)).collect()
}

impl Budgets {
    pub fn new(store: &Store, prices: &Arc<PriceList>) -> Self {
        Self {
            store: store.clone(),
            prices: prices.clone(),
            stages: Mutex::default(),
            reviewing: tokio::sync::Mutex::default(),
        }
    }

    /// The hours of this month up to now, cut where prices change.
    fn periods_of_month(&self, now: Timestamp) -> Result<Vec<(i64, i64)>, Problem> {
        let (begin, _) = month(now)?;
        let periods = self.prices.periods(hour_of(begin), hour_of(now) + 1);
        Ok(periods.into_iter().map(|(from, to, _)| (from, to)).collect())
    }

    fn spent(&self, periods: &[(i64, i64)], used: &Used) -> Spent {
        let mut spent = Spent::default();
        for ((from, _), sums) in periods.iter().zip(used) {
            for (meter, amount) in sums {
                spent.cost += self.prices.at(*from).of(*meter, *amount);
                spent.awake_s += if *meter == Meter::AwakeS { *amount } else { 0 };
            }
        }
        spent
    }

    /// What projects have cost in this month.
    pub async fn costs(&self, projects: Vec<String>) -> Result<HashMap<String, Decimal>, Problem> {
        let periods = self.periods_of_month(Timestamp::now())?;
        let asked = periods.clone();
        let found = self.store.with(move |tx| {
            let all = projects.into_iter().map(|id| Ok((used(tx, &id, &asked)?, id)));
            all.collect::<Result<Vec<_>, Problem>>()
        });
        Ok(found.await?.into_iter().map(|(used, id)| (id, self.spent(&periods, &used).cost)).collect())
    }

    /// Works out the stages from the limits and the use as they are now.
    pub async fn review(&self) -> Result<(), Problem> {
        let _alone = self.reviewing.lock().await;
        let periods = self.periods_of_month(Timestamp::now())?;
        let asked = periods.clone();
        let found = self.store.with(move |tx| {
            let query = "SELECT * FROM project WHERE limits LIKE '%\"awake_hours\"%' OR limits LIKE '%\"cost\"%'";
            let all = Project::all(tx, query, [])?.into_iter().map(|project| {
                let query = "SELECT id FROM endpoint WHERE branch IN (SELECT id FROM branch WHERE project = ?)";
                let mut statement = tx.prepare_cached(query)?;
                let endpoints = statement.query_map([&project.id], |row| row.get(0))?;
                let endpoints = endpoints.collect::<rusqlite::Result<Vec<String>>>()?;
                Ok((used(tx, &project.id, &asked)?, endpoints, project))
            });
            all.collect::<Result<Vec<_>, Problem>>()
        });
        let (mut by_project, mut by_endpoint, mut warnings) = (HashMap::new(), HashMap::new(), Vec::new());
        for (used, endpoints, project) in found.await? {
            let (budget, spent) = (budget_of(&project.limits), self.spent(&periods, &used));
            let stage = budget.stage(&spent);
            if stage >= Stage::Near && self.stage_of_project(&project.id) < stage {
                let because = budget.text(&spent, &self.prices.currency);
                tracing::warn!(
                    project = project.id,
                    name = project.name,
                    because,
                    "project is near or over its monthly budget"
                );
            }
            warnings.extend((stage >= Stage::Near).then(|| BudgetWarning {
                project: project.id.clone(),
                name: project.name,
                is_exhausted: stage >= Stage::Beyond,
                text: budget.text(&spent, &self.prices.currency),
            }));
            by_endpoint.extend(endpoints.into_iter().map(|id| (id, stage)));
            by_project.insert(project.id, stage);
        }
        *self.stages.lock() = Stages { by_project, by_endpoint, warnings };
        Ok(())
    }

    /// As of the last review.
    pub fn warnings(&self) -> Vec<BudgetWarning> {
        self.stages.lock().warnings.clone()
    }

    /// The stage of a compute's project at the last review.
    pub fn stage_of_endpoint(&self, endpoint: &str) -> Stage {
        self.stages.lock().by_endpoint.get(endpoint).copied().unwrap_or_default()
    }

    /// The stage of a project, which holds for computes that it has got since the last review, too.
    pub fn stage_of_project(&self, project: &str) -> Stage {
        self.stages.lock().by_project.get(project).copied().unwrap_or_default()
    }

    /// Refuses a project whose budget is used up, if its limits say that it stops then.
    pub fn check(&self, project: &Project) -> Result<(), Problem> {
        if self.stage_of_project(&project.id) < Stage::Stopped {
            return Ok(());
        }
        Err(Problem::rule(format!(
            "the monthly budget of project {} is exhausted, so connections are refused; hint: raise it with `ogel \
             project limits {} --hours N --cost MONEY`, or allow connections with `--stops no`",
            project.name, project.id
        )))
    }

    /// How a project stands at this moment, as people are told.
    pub async fn of_project(&self, id: &str) -> Result<Budget, Problem> {
        let periods = self.periods_of_month(Timestamp::now())?;
        let (id, asked) = (id.to_owned(), periods.clone());
        let found = self.store.with(move |tx| {
            let project = find::project(tx, &id)?;
            Ok((used(tx, &project.id, &asked)?, project.limits))
        });
        let (used, limits) = found.await?;
        let (budget, spent) = (budget_of(&limits), self.spent(&periods, &used));
        let stage = match budget.stage(&spent) {
            Stage::None => BudgetStage::None,
            Stage::Within => BudgetStage::Within,
            Stage::Near => BudgetStage::Near,
            Stage::Beyond => BudgetStage::Beyond,
            Stage::Stopped => BudgetStage::Stopped,
        };
        let (currency, because) = (self.prices.currency.clone(), budget.text(&spent, &self.prices.currency));
        Ok(Budget {
            stage,
            awake_hours: spent.awake_s as f64 / 3600.0,
            cost: spent.cost.to_string(),
            currency,
            because,
        })
    }
}
