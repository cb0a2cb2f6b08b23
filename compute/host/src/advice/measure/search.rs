//! Finds the fewest and simplest indexes that help the statements of one database.

use std::{collections::HashSet, time::Instant};

use compute_migrate::upgrade::care::{
    statements::is_replayable,
    tokens::{self, Token},
};
use ogel_api::{
    advice::{ExecutionCost, MeasuredIndex, MeasuredStatement, Measurement, StatementOutcome},
    upgrade::Statement,
};

use super::{
    copy::{Built, DatabaseCopy},
    limits::Stop,
    probe::Probe,
    progress::Progress,
    writes::{Maintenance, Writes},
};

/// A smaller saving per execution does not justify an index.
const MIN_SAVED_PAGES: f64 = 16.0;
const PREFIX_NOTE: &str = "the index helps only if the patterns of LIKE begin with fixed text";
const RESTRICTION: &str = "would make writes fail if a key exceeds about 2,700 bytes, or if its expression fails";

/// A statement that could be run.
struct Measured {
    /// In the report. `None` for a statement that is only compared, because an index changes its plan.
    position: Option<usize>,
    probe: Probe,
    before: ExecutionCost,
    /// With all indexes that are kept, once they are verified. `None` if it then fails.
    after: Option<ExecutionCost>,
    /// A note on restrictive indexes that would help much more.
    alternative: Option<String>,
}

/// Whether the pages are at least halved, both from those on the copy and from the branch's recorded mean. If the copy
/// has returned fewer rows than the branch, its pages are scaled up.
fn is_improved(probe: &Probe, before: f64, after: f64) -> bool {
    let (before, after) = match probe.why_estimated {
        None => (before.min(probe.statement.mean_pages.unwrap_or(before)), after * probe.row_ratio),
        Some(_) => (before, after),
    };
    2.0 * after <= before && before - after >= MIN_SAVED_PAGES
}

/// Whether the first number of pages exceeds the second by enough to justify another index.
fn is_worse(pages: f64, than: f64) -> bool {
    pages > 1.25 * than + 2.0
}

/// Whether a statement with these names could use the index.
fn may_use(names: &HashSet<String>, Built { candidate, table, .. }: &Built) -> bool {
    let names_table = table.name_parts().iter().any(|parts| parts.last().is_some_and(|name| names.contains(name)));
    names_table && candidate.columns(table).iter().any(|column| names.contains(&column.name))
        || table.indirect_names.iter().any(|name| names.contains(name))
}

/// Why an index is not recommended, although it saves this many pages in all calls of the statements that were run.
fn objection(harms: bool, saved: f64, maintenance: Maintenance) -> Option<(StatementOutcome, String)> {
    let Maintenance { recorded, unattributed } = maintenance;
    let balance = |pages: f64, writes: &str| {
        format!("an index would save {saved:.0} pages, but cost {writes} an estimated {pages:.0}")
    };
    match () {
        () if harms || saved <= 0.0 => {
            Some((StatementOutcome::NotImproved, "an index helps it, but costs other statements more".into()))
        }
        () if saved <= recorded => Some((StatementOutcome::NotImproved, balance(recorded, "the table's writes"))),
        () if saved <= recorded + unattributed => {
            let writes = "the table's writes, including those that functions and triggers may perform,";
            Some((StatementOutcome::Unproven, balance(recorded + unattributed, writes)))
        }
        () => None,
    }
}

pub struct Search<'a> {
    copy: DatabaseCopy<'a>,
    report: &'a mut Measurement,
    progress: &'a Progress,
    /// The statements of the database that have not been run.
    others: Vec<&'a Statement>,
    writes: Writes,
    measured: Vec<Measured>,
    /// Positions in `copy.built`.
    kept: Vec<usize>,
}

impl<'a> Search<'a> {
    pub fn new(
        copy: DatabaseCopy<'a>,
        (others, writes): (Vec<&'a Statement>, Writes),
        report: &'a mut Measurement,
        progress: &'a Progress,
    ) -> Self {
        Self { copy, report, progress, others, writes, measured: Vec::new(), kept: Vec::new() }
    }

    pub async fn add_all(&mut self, statements: Vec<(usize, &'a Statement)>) -> Result<(), Stop> {
        for (position, statement) in statements {
            if !self.copy.has_space(0.0).await? {
                break;
            }
            self.progress.set(format!("measuring statement {} of {}", position + 1, self.report.statements.len()));
            let (outcome, note) = self.add(position, statement).await?;
            (self.report.statements[position].outcome, self.report.statements[position].note) = (outcome, Some(note));
        }
        Ok(())
    }

    /// Returns the statement's outcome, which stands unless the verification finds an improvement.
    async fn add(&mut self, position: usize, statement: &'a Statement) -> Result<(StatementOutcome, String), Stop> {
        self.others.retain(|other| !std::ptr::eq(*other, statement));
        let probe = match Probe::new(&mut self.copy, statement, false).await? {
            Ok(probe) if probe.candidates.is_empty() => {
                self.others.push(statement);
                return Ok((StatementOutcome::NotImproved, "its plan suggests no new index".into()));
            }
            Ok(probe) => probe,
            Err(reason) => return Ok((StatementOutcome::Skipped, reason)),
        };
        let before = match probe.cost(&mut self.copy, &[]).await? {
            Ok(cost) => cost,
            Err(reason) => return Ok((StatementOutcome::Skipped, reason)),
        };
        let mut result = (StatementOutcome::NotImproved, "no candidate halves the pages that it reads".to_owned());
        if let Some(reason) = &probe.why_estimated {
            result = (StatementOutcome::Skipped, format!("could not run it with values from the rows: {reason}"));
        } else {
            self.report.statements[position].before = Some(before);
        }
        let mut alternative = None;
        if is_improved(&probe, before.pages, 0.0) {
            let (built, refusal) = self.build(position, &probe).await?;
            let (needed, after, better) = self.choose(&probe, built, before).await?;
            let candidates = || needed.iter().map(|index| &self.copy.built[*index].candidate);
            let doubts = [
                probe.ambiguity.clone(),
                candidates().any(|one| one.needs_prefix).then(|| PREFIX_NOTE.into()),
                candidates().any(|one| one.is_restrictive).then(|| format!("the index {RESTRICTION}")),
            ];
            let doubts = Vec::from_iter(doubts.into_iter().flatten());
            if needed.is_empty() {
                result = refusal.map_or(result, |reason| (StatementOutcome::Skipped, reason));
            } else if probe.why_estimated.is_some() {
                self.unproven(position, &needed).estimated_cost_ratio = Some(after.pages / before.pages);
                result = (StatementOutcome::Unproven, [vec![result.1], doubts].concat().join("; "));
            } else if !doubts.is_empty() {
                self.unproven(position, &needed).after = Some(after);
                result = (StatementOutcome::Unproven, doubts.join("; "));
            } else {
                self.kept.extend(needed);
                if !better.is_empty() {
                    let sql = self.unproven(position, &better).unproven_sql.join("; ");
                    alternative = Some(format!("{sql} would help more, but {RESTRICTION}"));
                }
            }
        }
        if probe.why_estimated.is_none() {
            self.measured.push(Measured { position: Some(position), probe, before, after: None, alternative });
        }
        Ok(result)
    }

    /// Returns the needed candidates and their cost. They are restrictive only if no others help. Otherwise, it also
    /// returns the candidates that would help much more if restrictive ones were allowed.
    async fn choose(
        &mut self,
        probe: &Probe,
        built: Vec<usize>,
        before: ExecutionCost,
    ) -> Result<(Vec<usize>, ExecutionCost, Vec<usize>), Stop> {
        let mut harmless = built.clone();
        harmless.retain(|index| !self.copy.built[*index].candidate.is_restrictive);
        let has_restrictive = harmless.len() < built.len();
        let (needed, after) = self.reduce(probe, harmless, before).await?;
        if !has_restrictive {
            return Ok((needed, after, Vec::new()));
        }
        let (mut better, least) = self.reduce(probe, built, before).await?;
        if needed.is_empty() {
            return Ok((better, least, Vec::new()));
        }
        better.retain(|_| 2.0 * least.pages <= after.pages);
        Ok((needed, after, better))
    }

    fn unproven(&mut self, position: usize, indexes: &[usize]) -> &mut MeasuredStatement {
        let built = indexes.iter().map(|index| &self.copy.built[*index]);
        let statement = &mut self.report.statements[position];
        statement.unproven_sql = built.flat_map(|built| built.candidate.sql(&built.table)).collect();
        statement
    }

    /// Returns the candidates that are not kept already. If none could be built, also returns the reason.
    async fn build(&mut self, position: usize, probe: &Probe) -> Result<(Vec<usize>, Option<String>), Stop> {
        let (began, mut built, mut refusal) = (Instant::now(), Vec::new(), None);
        for candidate in &probe.candidates {
            let Some(table) = probe.tables.iter().find(|table| table.name == candidate.table) else { continue };
            if began.elapsed() > 2 * self.copy.limits.share() {
                self.copy.limits.note("the time limit does not allow all candidates".into());
                break;
            }
            let (number, count) = (position + 1, self.report.statements.len());
            self.progress.set(format!("statement {number} of {count}: building an index on {}", table.name));
            match self.copy.build(candidate, table, &probe.search_path).await? {
                Ok(index) => built.push(index),
                Err(reason) => refusal = refusal.or(Some(reason)),
            }
        }
        let refusal = refusal.filter(|_| built.is_empty());
        built.retain(|index| !self.kept.contains(index));
        Ok((built, refusal))
    }

    /// Begins with all candidates, because some help only together, and removes the most complex ones first. Returns
    /// none unless the rest improve the statement, also beyond the indexes that are kept already.
    async fn reduce(
        &mut self,
        probe: &Probe,
        mut needed: Vec<usize>,
        before: ExecutionCost,
    ) -> Result<(Vec<usize>, ExecutionCost), Stop> {
        let all = [&self.kept[..], &needed].concat();
        let Ok(mut cost) = probe.cost(&mut self.copy, &all).await? else { return Ok((Vec::new(), before)) };
        // A write must maintain all candidates, so it can only improve once some are removed.
        if !probe.is_write && !is_improved(probe, before.pages, cost.pages) {
            return Ok((Vec::new(), before));
        }
        needed.sort_by_key(|index| std::cmp::Reverse(self.copy.built[*index].candidate.complexity()));
        let mut fewest = cost.pages;
        for index in needed.clone() {
            let others: Vec<usize> = needed.iter().copied().filter(|other| *other != index).collect();
            let visible = [&self.kept[..], &others].concat();
            if let Ok(without) = probe.cost(&mut self.copy, &visible).await?
                && !is_worse(without.pages, fewest)
            {
                (needed, cost, fewest) = (others, without, fewest.min(without.pages));
            }
        }
        needed.retain(|_| is_improved(probe, before.pages, cost.pages));
        Ok((needed, cost))
    }

    /// Adds the statements that want no index, or were not searched, but whose plans the kept indexes change.
    async fn add_affected(&mut self) -> Result<(), Stop> {
        for statement in std::mem::take(&mut self.others) {
            let names: HashSet<String> = tokens::scan(&statement.query).iter().filter_map(Token::name).collect();
            if !is_replayable(&statement.query) || !self.kept.iter().any(|at| may_use(&names, &self.copy.built[*at])) {
                continue;
            }
            let Ok(probe) = Probe::new(&mut self.copy, statement, true).await? else { continue };
            if probe.tables.is_empty()
                || probe.why_estimated.is_some()
                || probe.plans(&mut self.copy, &[]).await? == probe.plans(&mut self.copy, &self.kept).await?
            {
                continue;
            }
            if let Ok(before) = probe.cost(&mut self.copy, &[]).await? {
                self.measured.push(Measured { position: None, probe, before, after: None, alternative: None });
            }
        }
        Ok(())
    }

    /// Verifies the kept indexes together, and reports those that remain.
    pub async fn finish(mut self) -> Result<(), Stop> {
        self.copy.limits.is_verifying = true;
        self.progress.set(format!("verifying the indexes of database {}", self.copy.name));
        self.add_affected().await?;
        let users = loop {
            if let Some(users) = self.verify().await? {
                break users;
            }
        };
        for (index, users) in self.kept.iter().zip(users) {
            for (one, position) in users.iter().map(|(at, position)| (&self.measured[*at], position)) {
                let statement = &mut self.report.statements[*position];
                (statement.outcome, statement.after) = (StatementOutcome::Improved, one.after);
                statement.unproven_sql.retain(|_| one.alternative.is_some());
                let assumption = "its result does not show how many rows its range selects, so its width was assumed";
                let notes = [one.probe.assumes_range.then_some(assumption), one.alternative.as_deref()];
                statement.note = Some(Vec::from_iter(notes.into_iter().flatten()).join("; "));
                statement.note.take_if(|note| note.is_empty());
            }
            let built = &self.copy.built[*index];
            self.report.indexes.push(MeasuredIndex {
                database: self.copy.name.to_owned(),
                table: built.table.name.clone(),
                sql: built.candidate.sql(&built.table),
                size_bytes: built.size_bytes,
                wal_bytes_per_row: None,
                statements: users.iter().map(|(_, position)| *position).collect(),
            });
        }
        let first = self.report.indexes.len() - self.kept.len();
        for (reported, index) in self.report.indexes[first..].iter_mut().zip(&self.kept) {
            reported.wal_bytes_per_row = self.copy.wal_bytes_per_row(*index).await?;
        }
        Ok(())
    }

    /// Returns the statements that need each index, as positions in `measured` and in the report. Returns `None` if it
    /// has removed an index, because that changes what the others contribute.
    async fn verify(&mut self) -> Result<Option<Vec<Vec<(usize, usize)>>>, Stop> {
        let is_on = |one: &Measured, copy: &DatabaseCopy, index: usize| {
            one.probe.tables.iter().any(|table| table.name == copy.built[index].table.name)
        };
        for one in &mut self.measured {
            if self.kept.iter().any(|index| is_on(one, &self.copy, *index)) {
                one.after = one.probe.cost(&mut self.copy, &self.kept).await?.ok();
            }
        }
        let (count, mut all) = (self.kept.len(), Vec::new());
        for index in self.kept.clone() {
            let others: Vec<usize> = self.kept.iter().copied().filter(|other| *other != index).collect();
            let (mut users, mut saved, mut harms, mut costs) = (Vec::new(), 0.0, false, Vec::new());
            for (at, one) in self.measured.iter().enumerate() {
                if !is_on(one, &self.copy, index) {
                    continue;
                }
                let without = one.probe.cost(&mut self.copy, &others).await?.ok();
                costs.push((at, without));
                let (Some(with), Some(without)) = (one.after, without) else {
                    harms |= without.is_some();
                    continue;
                };
                saved += one.probe.statement.calls as f64 * (without.pages - with.pages);
                harms |= !one.probe.is_write && with.pages > 2.0 * without.pages + MIN_SAVED_PAGES;
                if is_worse(without.pages, with.pages) && is_improved(&one.probe, one.before.pages, with.pages) {
                    users.extend(one.position.map(|position| (at, position)));
                }
            }
            let objection = objection(harms, saved, self.writes.maintenance(&self.copy.built[index]));
            if !users.is_empty() && objection.is_none() {
                all.push(users);
                continue;
            }
            for ((at, position), (outcome, note)) in users.into_iter().zip(objection.iter().cycle()) {
                let is_unproven = *outcome == StatementOutcome::Unproven;
                let after = self.measured[at].after.filter(|_| is_unproven);
                let statement = self.unproven(position, is_unproven.then_some(index).as_slice());
                (statement.outcome, statement.note, statement.after) = (*outcome, Some(note.clone()), after);
                self.measured[at].alternative = None;
            }
            self.kept = others;
            costs.into_iter().for_each(|(at, cost)| self.measured[at].after = cost);
        }
        Ok((self.kept.len() == count).then_some(all))
    }
}
