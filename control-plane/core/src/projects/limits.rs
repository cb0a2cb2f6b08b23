//! How many branches and computes a project may have. The proxy enforces the limits that concern clients.

use control_plane_catalog::{Endpoint, Project, problem::Problem};
use rusqlite::{Transaction, types::FromSql};

fn value<T: FromSql>(tx: &Transaction<'_>, query: &str, project: &Project) -> Result<T, Problem> {
    Ok(tx.prepare_cached(query)?.query_row([&project.id], |row| row.get(0))?)
}

/// Refuses a branch beyond the project's limit.
pub fn check_branches(tx: &Transaction<'_>, project: &Project) -> Result<(), Problem> {
    let Some(limit) = project.limits.branches else { return Ok(()) };
    let count: u32 = value(tx, "SELECT count(*) FROM branch WHERE project = ?", project)?;
    if count < limit {
        return Ok(());
    }
    Err(Problem::rule(format!(
        "project {} has {count} branches, and its limit is {limit}; hint: delete a branch, or raise the limit with \
         `ogel project limits {} --branches N`",
        project.name, project.id
    )))
}

/// Refuses the start of a compute beyond the project's limit.
pub fn check_awake(tx: &Transaction<'_>, project: &Project, endpoint: &Endpoint) -> Result<(), Problem> {
    let Some(limit) = project.limits.computes_awake.filter(|_| !endpoint.is_awake) else { return Ok(()) };
    let awake = "SELECT count(*) FROM endpoint WHERE is_awake AND branch IN (SELECT id FROM branch WHERE project = ?)";
    let count: u32 = value(tx, awake, project)?;
    if count < limit {
        return Ok(());
    }
    Err(Problem::rule(format!(
        "project {} has {count} running computes, and its limit is {limit}; hint: suspend a compute, or raise the \
         limit with `ogel project limits {} --awake N`",
        project.name, project.id
    )))
}

#[cfg(test)]
mod tests {
    use control_plane_catalog::{
        Branch, Store,
        new::{new_endpoint, new_id},
    };
    use fleet::catalog::ids::Kind;
    use jiff::Timestamp;
    use ogel_api::{
        platform::Limits,
        v2::{BareNames, EndpointDefaults, EndpointType, NewEndpointOptions},
    };
    use ogel_ids::{TenantId, TimelineId};

    use super::*;

    fn branch(project: &str, number: u8) -> Branch {
        let now = Timestamp::now();
        Branch {
            pg_version: Default::default(),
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
            has_own_passwords: false,
            keeps_credentials: false,
            created_by_key: None,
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
            pg_version: Default::default(),
            id: new_id(Kind::Project),
            tenant: TenantId::from_bytes([1; 16]),
            name: "shop".into(),
            history_retention_s: 0,
            defaults: EndpointDefaults::default(),
            limits: Limits::default(),
            bare_names: BareNames::Single,
            publishes: false,
            direct_ports: None,
            is_builtin: false,
            has_fixed_parents: false,
            architecture: None,
            has_superuser: false,
            locale: None,
            extensions: Default::default(),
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
