//! Masked projects: who may do what, and the refreshes that are running.
//!
//! - `source`: temporary computes of the source, and the process that reads them.
//! - `approval`: what needs an approval, and what the audit log records.
//! - `refresh`: fills a hidden timeline, and switches the target's branch to it.
//! - `schedule`: starts the refreshes that are due, and reports those that failed.

mod approval;
mod refresh;
pub mod schedule;
mod source;

use std::{collections::HashMap, sync::Arc};

use control_plane_catalog::{
    caller::seen_projects, find, masking::StoredMasking, problem::Problem, roles::POSTGRES, secrets,
};
use control_plane_core::access;
use fleet::catalog::deletions::Manner;
use jiff::Timestamp;
use masking::rules::Rules;
use ogel_api::v2::{NewProject, NewProjectBranch};
use ogel_import_api::{
    masking::{
        CheckMasking, Masking, MaskingCheck, MaskingRefresh, MaskingSource, NewMasking, RefreshDetails, RefreshMasking,
        RefreshState,
    },
    masking_job::{MaskingGoal, MaskingOrder},
};
use parking_lot::Mutex;

use self::{approval::Request, source::Progress};
pub use self::{refresh::Refresher, source::Sources};

/// The owner of the target if that of the source is `postgres`.
const OWNER: &str = "ogel_owner";

/// The running refreshes, by project.
pub type Running = Mutex<HashMap<String, Arc<Progress>>>;

pub struct MaskedProjects {
    pub store: control_plane_catalog::Store,
    pub projects: Arc<control_plane_core::projects::Projects>,
    pub sources: Arc<Sources>,
    pub refresher: Arc<Refresher>,
    pub running: Arc<Running>,
}

/// Removes a refresh from [`Running`], however its task ends.
struct Registration(Arc<Running>, String);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

fn check_syntax(rules: Option<&String>) -> Result<(), Problem> {
    rules.map_or(Ok(()), |text| Rules::parse(text, "").map(drop).map_err(Problem::bad_request))
}

fn new_refresh(number: u64) -> MaskingRefresh {
    let (state, began_at, details) = (RefreshState::Running, Timestamp::now(), Some(RefreshDetails::default()));
    MaskingRefresh { number, state, began_at, ended_at: None, is_full: false, is_incomplete: false, details }
}

impl MaskedProjects {
    /// Refuses a key that could not run SQL on the source itself (M6, M7). The gate has checked its level.
    async fn check_source(&self, source: &str) -> Result<(), Problem> {
        if !access::sees(source) {
            return Err(Problem::forbidden(
                "the key has no access to the source project; hint: use a key for both projects",
            ));
        }
        if access::is_unlimited() { Ok(()) } else { self.sources.point_in_time.superusers.check_sql(source).await }
    }

    async fn check_source_of(&self, project: &str) -> Result<(), Problem> {
        let id = project.to_owned();
        self.check_source(&self.store.with(move |tx| StoredMasking::find(tx, &id)).await?.source).await
    }

    pub async fn check(&self, source: String, wanted: CheckMasking) -> Result<MaskingCheck, Problem> {
        check_syntax(wanted.rules.as_ref())?;
        self.check_source(&source).await?;
        let mut origin = self.sources.find(source, wanted.branch.clone()).await?;
        let (extensions, rules) = (&self.refresher.project_extensions, wanted.rules.as_deref());
        let privileged = approval::privileged_extensions(extensions, &mut origin.project, rules).await?;
        let approve = approval::of_objects(&wanted.approve, &privileged);
        let found = self.store.with(move |tx| {
            let (mut compared, mut marks) = (Vec::new(), Vec::new());
            for (id, project) in approval::compared(tx, &origin, &wanted)? {
                marks.extend(approval::marking(tx, &id, &privileged, &wanted.approve)?);
                compared.push(project);
            }
            Ok((origin, wanted.rules, compared, marks))
        });
        let (origin, rules, compared, marks) = found.await?;
        let state = self.sources.open(&origin, None).await?;
        let order = self.sources.order(&origin, &state, MaskingGoal::Check, rules);
        let order = MaskingOrder { compared, is_approved: true, approve, ..order };
        let job = source::Job { id: hex::encode(secrets::random::<6>()), compute: &state.look.compute, owner: OWNER };
        let mut check = self.sources.run(job, order, &Progress::default()).await?.check;
        check.problems.extend(marks);
        Ok(check)
    }

    pub async fn create(self: &Arc<Self>, source: String, wanted: NewMasking) -> Result<Masking, Problem> {
        if seen_projects().is_some() {
            return Err(Problem::forbidden(
                "a key for specific projects cannot create one; hint: use a key for all projects",
            ));
        }
        if wanted.rules.is_some() == wanted.schema_only {
            return Err(Problem::bad_request("specify either rules or schema_only"));
        }
        check_syntax(wanted.rules.as_ref())?;
        self.check_source(&source).await?;
        let request = Request::of_caller(RefreshMasking { approve: wanted.approve, ..RefreshMasking::default() })?;
        let origin = self.sources.find(source.clone(), wanted.branch.clone()).await?;
        let owner = origin.owner.filter(|name| name != POSTGRES).unwrap_or_else(|| OWNER.into());
        let project = NewProject {
            name: Some(wanted.name),
            branch: NewProjectBranch { name: None, role_name: Some(owner.clone()), database_name: None },
            pg_version: Some(origin.branch.pg_version.0),
            locale: origin.project.locale,
            only_one: true,
            ..NewProject::default()
        };
        let (project, made) = self.projects.create(project).await?;
        let stored = StoredMasking {
            project: project.id.clone(),
            branch: made.branch.id,
            owner,
            source,
            source_branch: wanted.branch.and(Some(origin.branch.id)),
            every_s: wanted.every_s.filter(|seconds| *seconds > 0),
            due_at: None,
            has_failed: false,
            data_as_of: None,
            baseline: None,
            refresh: new_refresh(0),
            stricter: Vec::new(),
            rules: wanted.rules,
            tables: Vec::new(),
            record: None,
        };
        if let Err(problem) = self.start(&project.id, Some(stored), request).await {
            return self.projects.delete(&project.id, Manner::ForGood).await.and(Err(problem));
        }
        self.shown(project.id).await
    }

    pub async fn refresh(self: &Arc<Self>, project: String, wanted: RefreshMasking) -> Result<Masking, Problem> {
        if wanted.rules.is_some() || !wanted.approve.is_empty() {
            self.check_source_of(&project).await?;
        }
        check_syntax(wanted.rules.as_ref())?;
        self.start(&project, None, Request::of_caller(wanted)?).await?;
        self.shown(project).await
    }

    /// New rules are stored at once. If their refresh fails, the schedule must not continue with laxer ones.
    async fn start(
        self: &Arc<Self>,
        project: &str,
        new: Option<StoredMasking>,
        mut request: Request,
    ) -> Result<(), Problem> {
        let progress = Arc::<Progress>::default();
        if !Arc::ptr_eq(self.running.lock().entry(project.to_owned()).or_insert(progress.clone()), &progress) {
            let message = "a refresh of this project is already running; hint: wait for it, or run `ogel mask cancel`";
            return Err(Problem::new(axum::http::StatusCode::CONFLICT, "REFRESH_RUNNING", message));
        }
        let registration = Registration(self.running.clone(), project.to_owned());
        let (id, rules) = (project.to_owned(), request.wanted.rules.clone());
        let begun = self.store.with(move |tx| {
            let mut stored = new.map_or_else(|| StoredMasking::find(tx, &id), Ok)?;
            (stored.refresh, stored.due_at) = (new_refresh(stored.refresh.number + 1), None);
            let earlier_rules = stored.rules.clone().unwrap_or_default();
            stored.rules = rules.or(stored.rules);
            stored.save(tx).map(|()| (stored, earlier_rules))
        });
        let ((stored, earlier_rules), refresher) = (begun.await?, self.refresher.clone());
        request.earlier_rules = Some(earlier_rules);
        // The task has no key, because one for the target alone may request it.
        ogel_service::task::spawn(async move {
            refresher.run(stored, &request, &progress).await;
            drop(registration);
        });
        Ok(())
    }

    pub async fn cancel(&self, project: String) -> Result<Masking, Problem> {
        self.check_source_of(&project).await?;
        let running = self.running.lock().get(&project).cloned();
        running.ok_or_else(|| Problem::rule("no refresh of this project is running"))?.cancel();
        self.shown(project).await
    }

    pub async fn set_schedule(&self, project: String, every_s: u32) -> Result<Masking, Problem> {
        self.check_source_of(&project).await?;
        let id = project.clone();
        let saved = self.store.with(move |tx| {
            let mut stored = StoredMasking::find(tx, &id)?;
            stored.every_s = Some(every_s).filter(|seconds| *seconds > 0);
            if let Some(time) = stored.refresh.ended_at {
                stored.schedule_from(time);
            }
            stored.save(tx)
        });
        saved.await?;
        self.shown(project).await
    }

    async fn shown(&self, project: String) -> Result<Masking, Problem> {
        self.show(project.clone()).await?.ok_or_else(|| Problem::not_found("masked project", &project))
    }

    pub async fn show(&self, project: String) -> Result<Option<Masking>, Problem> {
        let found = self.store.with(move |tx| {
            let (project, stored) = (find::project(tx, &project)?, StoredMasking::of(tx, &project)?);
            Ok(stored.map(|stored| (project, find::project(tx, &stored.source).ok().map(|one| one.name), stored)))
        });
        let Some((project, project_name, stored)) = found.await? else { return Ok(None) };
        let StoredMasking { source, source_branch: branch, rules, stricter, mut refresh, .. } = stored;
        // After the switch, a refresh still restarts the branch's computes.
        if let Some(progress) = self.running.lock().get(&project.id) {
            (refresh.state, refresh.ended_at) = (RefreshState::Running, None);
            progress.copy_to(&mut refresh);
        }
        let reads_source = self.check_source(&source).await.is_ok();
        refresh.details.take_if(|_| !reads_source);
        Ok(Some(Masking {
            project: project.id,
            project_name: project.name,
            tenant: project.tenant.to_string(),
            source: reads_source.then_some(MaskingSource { project: source, project_name, branch, rules, stricter }),
            every_s: stored.every_s,
            next_refresh_at: stored.due_at,
            data_as_of: stored.data_as_of,
            tables: stored.tables,
            refresh,
        }))
    }
}
