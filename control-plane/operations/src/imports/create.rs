//! Creates an import with its target.

use std::{sync::Arc, time::Instant};

use control_plane_catalog::{Project, caller::seen_projects, default_roles, find, problem::Problem, secrets};
use control_plane_core::{
    access,
    branches::{Made, check_name},
};
use fleet::catalog::names::as_identifier;
use jiff::Timestamp;
use ogel_api::v2::{CreateBranch, EndpointType, NewBranch, NewEndpointOptions, NewProject, NewProjectBranch};
use ogel_import_api::{
    Import, ImportCutover, ImportProgress, ImportState, NewImport,
    job::{ImportGoal, ImportOrder},
    source_url::SourceUrl,
};

use super::{Imports, Job, Plan};

/// The owner of a new project. A role that is named after the project would often collide with one of the source.
const OWNER: &str = "ogel_owner";
const MAX_JOBS: u32 = 16;
const MAX_NAME_BYTES: usize = 63;

fn validate(wanted: &NewImport) -> Result<Option<SourceUrl>, Problem> {
    let (options, is_file) = (&wanted.options, wanted.source.is_none());
    let is_invalid = |name: &String| name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains(char::is_control);
    let error = if wanted.project.is_some() == wanted.new_project.is_some() {
        "specify either project or new_project"
    } else if wanted.project.is_some() && wanted.pg_version.is_some() {
        "a PostgreSQL version can be chosen only for a new project"
    } else if wanted.new_project.is_some() && wanted.parent.is_some() {
        "a new project has no parent branch"
    } else if !(1..=MAX_JOBS).contains(&options.jobs) {
        "the number of jobs must be between 1 and 16"
    } else if options.database.iter().chain(&options.exclude_schemas).any(is_invalid) {
        "database and schema names must have 1 to 63 bytes, without control characters"
    } else if options.locale.iter().any(is_invalid) {
        "a locale name must have 1 to 63 bytes, without control characters"
    } else if is_file && options.check_only {
        "only an import from a server can be checked"
    } else {
        return wanted.source.as_deref().map(SourceUrl::parse).transpose().map_err(Problem::bad_request);
    };
    Err(Problem::bad_request(error))
}

impl Imports {
    pub async fn create(self: &Arc<Self>, wanted: NewImport) -> Result<Import, Problem> {
        let source = validate(&wanted)?;
        let (project, parent, made) = match &wanted.project {
            Some(project) => self.create_branch(project, &wanted).await?,
            None => self.create_project(&wanted, source.as_ref()).await?,
        };
        let state = if source.is_some() { ImportState::Running } else { ImportState::Uploading };
        let shown = Import {
            id: hex::encode(secrets::random::<6>()),
            project: project.id,
            project_name: project.name,
            is_new_project: wanted.new_project.is_some(),
            branch_id: made.branch.id.clone(),
            branch: made.branch.name.clone(),
            parent,
            source: source.map(|source| source.to_string()),
            options: wanted.options,
            progress: ImportProgress { state, ..ImportProgress::default() },
            began_at: Timestamp::now(),
        };
        match self.plan(&shown, &made, wanted.source).await {
            Ok(plan) => {
                let job = Job { shown: shown.clone(), plan, active_at: Instant::now(), needs_wake: true };
                let saved = self.save(&job).await;
                self.driver(shown.id.clone()).await?;
                saved.map(|()| shown)
            }
            Err(problem) => self.delete_target(&shown, false).await.and(Err(problem)),
        }
    }

    async fn plan(&self, shown: &Import, made: &Made, source: Option<String>) -> Result<Plan, Problem> {
        let endpoint = made.endpoints.first().ok_or_else(|| Problem::internal("the new branch has no endpoint"))?;
        self.waker.wake(&endpoint.id).await?;
        let branch = self.known_roles.refresh(&shown.project, &shown.branch_id).await?;
        let found = self.store.with(move |tx| {
            let missing = || Problem::rule("the parent branch has no database; hint: create one first");
            let database = find::first_database(tx, &branch.id)?.ok_or_else(missing)?;
            Ok((default_roles::maintainer(tx, &database)?.name, database.name))
        });
        let (owner, default_database) = found.await?;
        let (host, compute) = self.hosts.host_and_name(&endpoint.id)?;
        let order = ImportOrder {
            goal: ImportGoal::Run,
            attempt: 0,
            compute,
            owner,
            default_database,
            is_new_project: shown.is_new_project,
            source,
            networks: self.config.import_networks.iter().map(ToString::to_string).collect(),
            file_bytes: 0,
            options: shown.options.clone(),
            cutover: ImportCutover::default(),
            masking: None,
        };
        Ok(Plan {
            order,
            endpoint: endpoint.id.clone(),
            timeline: made.branch.timeline,
            host,
            was_ready: false,
            is_cut_over: false,
            refusal: None,
            ending: None,
            is_source_unchanged: false,
            is_forced: false,
        })
    }

    async fn create_project(
        &self,
        wanted: &NewImport,
        source: Option<&SourceUrl>,
    ) -> Result<(Project, Option<String>, Made), Problem> {
        if seen_projects().is_some() {
            return Err(Problem::forbidden(
                "a key that is restricted to specific projects cannot import into a new project; hint: use a key for \
                 all projects",
            ));
        }
        let of_source = source.map(|source| source.database.clone()).filter(|name| as_identifier(name).is_some());
        let database_name = wanted.options.database.clone().or(of_source);
        let branch = NewProjectBranch { name: wanted.branch.clone(), role_name: Some(OWNER.into()), database_name };
        let (name, pg_version) = (wanted.new_project.clone(), wanted.pg_version);
        let project = NewProject { name, branch, pg_version, only_one: true, ..NewProject::default() };
        self.projects.create(project).await.map(|(project, made)| (project, None, made))
    }

    async fn create_branch(
        &self,
        project: &str,
        wanted: &NewImport,
    ) -> Result<(Project, Option<String>, Made), Problem> {
        access::check_project(project)?;
        self.roles.superusers.check_marked(project, "import").await?;
        let (id, parent) = (project.to_owned(), wanted.parent.clone());
        let found = self.store.with(move |tx| {
            let project = find::project(tx, &id)?;
            let parent = parent.map_or_else(|| find::default_branch(tx, &id), |name| find::branch(tx, &id, &name))?;
            let free =
                (1..=u32::MAX).map(|number| format!("import-{number}")).find(|name| check_name(tx, &id, name).is_ok());
            Ok((project, parent, free))
        });
        let (project, parent, free_name) = found.await?;
        // With direct ports, a reset from a branch with its own passwords would remove those that SQL has set.
        let own_passwords = (project.direct_ports.is_some() && !parent.has_own_passwords).then_some(false);
        let (name, parent_id) = (wanted.branch.clone().or(free_name), Some(parent.id));
        let branch = NewBranch { name, parent_id, own_passwords, ..NewBranch::default() };
        let endpoints = vec![NewEndpointOptions::of(EndpointType::ReadWrite)];
        let made = self.branches.create(&project.id, CreateBranch { branch, endpoints }).await?;
        Ok((project, Some(parent.name), made))
    }
}
