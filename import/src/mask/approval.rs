//! Turns whatever would expose more into a problem, unless the user has approved it by name (M13, M14).

use std::collections::{BTreeMap, BTreeSet};

use masking::{
    plan::Plan,
    record::Record,
    review::{Earlier, Review},
    rules::Rules,
};
use ogel_import_api::masking_job::{MaskingGoal, MaskingOrder};

use crate::target::importable_name;

const PASSWORD: &str = "this definition has a password in a connection string, which readers of the copy could use";
const NEEDLESS: &str = "this approval is not needed, so remove it";

/// The last refresh of a masked project.
#[derive(Default)]
pub struct Baseline {
    name: Option<String>,
    pub record: Record,
    rules: Option<Rules>,
    /// The job reads a branch of the masked project itself.
    pub is_checked: bool,
}

/// In a masked project, the source's database `postgres` has another name.
pub fn parse_rules(order: &MaskingOrder, text: &str, first_database: &str) -> anyhow::Result<Rules> {
    let mut rules = Rules::parse(text, first_database).map_err(anyhow::Error::msg)?;
    if order.compared.iter().any(|one| one.is_checked) {
        rules.databases = rules.databases.into_iter().map(|(name, rules)| (importable_name(&name), rules)).collect();
    }
    Ok(rules)
}

impl Baseline {
    /// There is at least one. Before the first copy, its record is empty.
    pub fn all(order: &MaskingOrder, first_database: &str) -> anyhow::Result<Vec<Self>> {
        let new = |record: &str, stored: Option<&String>| {
            let record: Record = serde_json::from_str(record)?;
            let text = record.rules.as_ref().or(stored).filter(|_| order.is_approved);
            let rules = text.and_then(|text| parse_rules(order, text, first_database).ok());
            anyhow::Ok(Self { record, rules, ..Self::default() })
        };
        if order.compared.is_empty() {
            return Ok(vec![new(order.record.as_deref().unwrap_or("{}"), order.earlier_rules.as_ref())?]);
        }
        let compared = order.compared.iter();
        compared
            .map(|one| {
                Ok(Self { name: one.name.clone(), is_checked: one.is_checked, ..new(&one.record, Some(&one.rules))? })
            })
            .collect()
    }
}

/// `credentials` has the names of the definitions with a password, by digest. Only a check has several baselines.
pub fn review(
    order: &MaskingOrder,
    baselines: &[Baseline],
    credentials: &BTreeMap<String, String>,
    plan: &mut Plan<'_>,
) -> Review {
    let (mut all, mut used) = (Review::default(), BTreeSet::new());
    for Baseline { name: project, record, rules, is_checked } in baselines {
        let mut review = Earlier { record, rules: rules.as_ref(), is_by_name: *is_checked }.review(plan);
        if order.goal == MaskingGoal::Check && record.is_empty() {
            review.newly_kept.clear();
        }
        for (_, name) in credentials.iter().filter(|(digest, _)| !record.credentials.contains(*digest)) {
            review.changes.insert(name.clone(), PASSWORD);
            review.newly_kept.insert(name.clone());
        }
        for (name, change) in &review.changes {
            // The database can be omitted if there is only one.
            let short = name.split_once('/').map(|(_, short)| short).filter(|_| order.databases.len() == 1);
            let place = project.as_ref().map(|project| format!("in {project}, ")).unwrap_or_default();
            match order.approve.iter().find(|approval| *approval == name || Some(approval.as_str()) == short) {
                Some(approval) => {
                    used.insert(approval);
                    plan.notes.add(format!("{place}{change}; this was approved"), name);
                }
                None => plan.problems.add(format!("{place}{change}; hint: change that, or pass --approve NAME"), name),
            }
        }
        review.newly_kept.append(&mut all.newly_kept);
        all = review;
    }
    order.approve.iter().filter(|name| !used.contains(name)).for_each(|name| plan.warnings.add(NEEDLESS, name));
    all.record.credentials = credentials.keys().cloned().collect();
    all.record.rules = Some(order.rules.clone().unwrap_or_default());
    all
}
