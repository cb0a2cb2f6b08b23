//! A superuser for one session. The role's password is never stored, so the project is not marked.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{find, problem::Problem, roles::POSTGRES, secrets, superuser_sessions};
use ogel_api::{
    catalog::Change,
    roles::{SESSION_ROLE, SuperuserSession},
};
use ogel_service::http::{
    New,
    described::{delete, post},
};

use super::{Ids, Routes, Server, run_to_completion, view};
use crate::request::NoBody;

pub fn routes() -> Routes {
    let path = "/projects/{project}/branches/{branch}/superuser-sessions";
    Routes::default()
        .at(path, post("Creates a superuser role that lasts until its key ends, and at most 12 hours.", open))
        .at(&format!("{path}/{{role}}"), delete("Terminates the sessions of such a role, and drops it.", close))
}

async fn open(State(parts): Server, Path((project, id)): Ids, _: NoBody) -> Result<New<SuperuserSession>, Problem> {
    let opened = run_to_completion(async move {
        let branch = parts.store.with(move |tx| find::meant(tx, &project, &id)).await?;
        let (branch, endpoint) = parts.endpoints.reach(&branch.project, &branch.id, true).await?;
        let (role, password) = (superuser_sessions::new_role_name(), secrets::password());
        let change = Change::OpenSuperuserSession { name: role.clone(), verifier: secrets::verifier(&password) };
        parts.roles.change(&branch.project, &branch.id, vec![change]).await?;
        let id = branch.id.clone();
        let database = parts
            .store
            .with(move |tx| find::first_database(tx, &id))
            .await?
            .map_or(POSTGRES.into(), |first| first.name);
        let connection_string = Some(view::connection(&parts, &endpoint, (&role, &password), &database).connection_uri);
        Ok(SuperuserSession { branch_id: branch.id, role, connection_string })
    });
    opened.await.map(New)
}

async fn close(
    State(parts): Server,
    Path((project, branch_id, role)): Path<(String, String, String)>,
) -> Result<Json<SuperuserSession>, Problem> {
    if !role.starts_with(SESSION_ROLE) {
        return Err(Problem::not_found("superuser session", &role));
    }
    run_to_completion(async move {
        parts.roles.change(&project, &branch_id, vec![Change::CloseSuperuserSession { name: role.clone() }]).await?;
        Ok(Json(SuperuserSession { branch_id, role, connection_string: None }))
    })
    .await
}
