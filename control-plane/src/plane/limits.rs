//! What a project may have. The proxy enforces what concerns its clients.

use std::net::IpAddr;

use ipnet::IpNet;
use ogel_api::platform::Limits;
use rusqlite::{Transaction, types::FromSql};
use rust_decimal::Decimal;

use super::{Plane, project};
use crate::{
    problem::Problem,
    store::{Endpoint, Project},
};

fn value<T: FromSql>(tx: &Transaction<'_>, query: &str, project: &Project) -> Result<T, Problem> {
    Ok(tx.prepare_cached(query)?.query_row([&project.id], |row| row.get(0))?)
}

/// Whether the project may have another branch.
pub fn check_branches(tx: &Transaction<'_>, project: &Project) -> Result<(), Problem> {
    let Some(limit) = project.limits.branches else { return Ok(()) };
    let count: u32 = value(tx, "SELECT count(*) FROM branch WHERE project = ?", project)?;
    if count < limit {
        return Ok(());
    }
    Err(Problem::rule(format!(
        "project {} has {count} branches and may have {limit}: delete one, or allow more with `ogel project limits {} --branches N`",
        project.name, project.id
    )))
}

/// Whether a compute of the project may be started.
pub fn check_awake(tx: &Transaction<'_>, project: &Project, endpoint: &Endpoint) -> Result<(), Problem> {
    let Some(limit) = project.limits.computes_awake.filter(|_| !endpoint.is_awake) else { return Ok(()) };
    let awake = "SELECT count(*) FROM endpoint WHERE is_awake AND branch IN (SELECT id FROM branch WHERE project = ?)";
    let count: u32 = value(tx, awake, project)?;
    if count < limit {
        return Ok(());
    }
    Err(Problem::rule(format!(
        "{count} computes of project {} run and {limit} may: suspend one, or allow more with `ogel project limits {} --awake N`",
        project.name, project.id
    )))
}

impl Plane {
    /// What a project may have from now on. What it has already stays.
    pub async fn set_limits(&self, id: &str, limits: Limits) -> Result<(), Problem> {
        let is_known = |text: &&String| text.parse::<IpNet>().is_ok() || text.parse::<IpAddr>().is_ok();
        if let Some(wrong) = limits.addresses.iter().find(|text| !is_known(text)) {
            return Err(Problem::bad_request(format!("{wrong:?} is no address: write it as 192.0.2.7 or 10.0.0.0/8")));
        }
        let is_amount = |text: &String| text.parse::<Decimal>().is_ok_and(|cost| !cost.is_sign_negative());
        if let Some(wrong) = limits.cost.as_ref().filter(|text| !is_amount(text)) {
            return Err(Problem::bad_request(format!("{wrong:?} is no amount of money: write it as 5.00")));
        }
        if limits.stops || limits.computes_awake.is_some() {
            self.check_not_local(id, "whoever connects to a port of its branches is served, whatever limits say")?;
        }
        let _turn = self.turn(id).await;
        let id = id.to_owned();
        self.store.with(move |tx| Project { limits, ..project(tx, &id)? }.save(tx)).await?;
        self.budgets_have_changed().await
    }
}

#[cfg(test)]
mod tests {
    use fleet::catalog::ids::Kind;
    use jiff::Timestamp;
    use ogel_api::v2::{BareNames, EndpointDefaults, EndpointType, NewEndpointOptions};
    use ogel_ids::{TenantId, TimelineId};

    use super::*;
    use crate::{
        plane::{endpoints::new_endpoint, new_id},
        store::{Branch, Store},
    };

    fn branch(project: &str, number: u8) -> Branch {
        let now = Timestamp::now();
        Branch {
            id: new_id(Kind::Branch),
            project: project.to_owned(),
            name: number.to_string(),
            timeline: TimelineId::from_bytes([number; 16]),
            parent: None,
            parent_lsn: None,
            parent_time: None,
            is_default: number == 0,
            is_protected: false,
            expires_at: None,
            last_reset_at: None,
            created_at: now,
            updated_at: now,
        }
    }

    #[tokio::test]
    async fn the_limit_is_what_may_be_there() {
        let folder = tempfile::tempdir().expect("folder");
        let store = Store::open(&folder.path().join("catalog.sqlite"), None).expect("made");
        let now = Timestamp::now();
        let mut project = Project {
            id: new_id(Kind::Project),
            tenant: TenantId::from_bytes([1; 16]),
            name: "shop".into(),
            history_retention_s: 0,
            defaults: EndpointDefaults::default(),
            limits: Limits::default(),
            bare_names: BareNames::Single,
            publishes: false,
            created_at: now,
            updated_at: now,
        };
        let checked = store.with(move |tx| {
            project.save(tx)?;
            let branches = [0, 1, 2].map(|number| branch(&project.id, number));
            branches.iter().try_for_each(|branch| branch.save(tx))?;
            let asleep = new_endpoint(&branches[0].id, &NewEndpointOptions::of(EndpointType::ReadWrite));
            let awake = Endpoint { is_awake: true, ..asleep.clone() };
            awake.save(tx)?;
            for (limit, fits) in [(None, true), (Some(4), true), (Some(3), false), (Some(0), false)] {
                project.limits.branches = limit;
                assert_eq!(check_branches(tx, &project).is_ok(), fits, "{limit:?}");
            }
            for (limit, fits) in [(None, true), (Some(2), true), (Some(1), false), (Some(0), false)] {
                project.limits.computes_awake = limit;
                assert_eq!(check_awake(tx, &project, &asleep).is_ok(), fits, "{limit:?}");
                assert!(check_awake(tx, &project, &awake).is_ok(), "it runs already");
            }
            Ok(())
        });
        checked.await.expect("read");
    }
}
