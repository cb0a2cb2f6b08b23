//! Connection strings of direct ports, which require a password in a cluster that serves other machines.

use anyhow::{Context, anyhow};
use ogel_api::{catalog::Catalog, client::http::Http, v2::answers::Password};
use ogel_service::auth::TokenSource;
use reqwest::{Method, StatusCode, Url};

use super::say;
use crate::{
    client::Client,
    cluster::{Branch, Cluster},
    layout::Layout,
    platform::{Refused, responses::RoleResponse},
    protocol::{NodeAction, Request, answers::NodeState},
    received::parse,
    target::Project,
};

const SUPERUSER: &str = "postgres";

/// The connection string of a branch, with the result of [`password`].
pub async fn connection_string(layout: &Layout, branch: &Branch) -> anyhow::Result<String> {
    let mut url = Url::parse(&branch.url())?;
    let password = password(layout, branch).await?;
    url.set_password(password.as_deref()).map_err(|()| anyhow!("the connection string has no host"))?;
    Ok(url.into())
}

/// The superuser's password, if the port requires one because of `--listen`, or if it was generated with the branch. An
/// unknown password is only a warning, because the client can still prompt for it.
pub async fn password(layout: &Layout, branch: &Branch) -> anyhow::Result<Option<String>> {
    let cluster = Cluster::load_existing(layout)?;
    if !cluster.listen.is_set() {
        // Without the control plane, the port may still be usable.
        return Ok(if branch.has_own_passwords { stored(layout, branch).await.ok() } else { None });
    }
    let password = stored_or_new(layout, &cluster, branch).await;
    if let (Err(error), None) = (&password, std::env::var_os("PGPASSWORD")) {
        say(&format!("warning: branch {} requires a password: {error:#}", branch.name));
    }
    Ok(password.ok())
}

/// The local project, and the path of a branch's superuser in the API.
async fn superuser(layout: &Layout, branch: &Branch) -> anyhow::Result<(Project, String)> {
    let project = Project::local(layout).await?;
    let id = project.branch(Some(&branch.name)).await?;
    let role = format!("/projects/{}/branches/{id}/roles/{SUPERUSER}", project.id);
    Ok((project, role))
}

async fn stored(layout: &Layout, branch: &Branch) -> anyhow::Result<String> {
    let (project, role) = superuser(layout, branch).await?;
    Ok(parse::<Password>(project.api.get(&format!("{role}/reveal_password")).await?)?.password)
}

/// Returns the stored password of the superuser, and generates one if the role has none.
async fn stored_or_new(layout: &Layout, cluster: &Cluster, branch: &Branch) -> anyhow::Result<String> {
    let unknown = match stored(layout, branch).await {
        Err(error) if Refused::is(&error, StatusCode::PRECONDITION_FAILED) => error,
        stored => return stored,
    };
    // A starting compute may be about to set the password from these variables.
    let is_given = ["OGEL_PASSWORD", "OGEL_PASSWORD_FILE"].iter().any(|name| std::env::var_os(name).is_some());
    if is_given || cluster.follows.is_some() {
        return Err(unknown);
    }
    // The control plane does not store a password that was set with SQL, and it must not be replaced.
    let start = Request::Node { node: branch.node(), action: NodeAction::Start, accept_loss: false };
    Client::connect_running(layout).await?.ask::<NodeState>(&start, |_| {}).await?;
    if verifier(layout, cluster, branch).await?.is_some() {
        return Err(unknown);
    }
    let (project, role) = superuser(layout, branch).await?;
    let changed: RoleResponse = parse(project.api.ask(Method::POST, &format!("{role}/reset_password"), None).await?)?;
    say(&format!("generated a password for role {SUPERUSER} on branch {}", branch.name));
    changed.role.typed.password.context("the control plane returned no password")
}

/// The superuser's password verifier in a running compute.
async fn verifier(layout: &Layout, cluster: &Cluster, branch: &Branch) -> anyhow::Result<Option<String>> {
    let http = Http::new(&layout.token("admin").map_or(TokenSource::None, TokenSource::File))?;
    let host = format!("127.0.0.1:{}", cluster.platform.host_port);
    let catalog = http.get::<Catalog>(&host, &format!("/v1/computes/{}/catalog", branch.node())).await;
    let roles = catalog.context("could not read the roles")?.roles;
    Ok(roles.into_iter().find(|role| role.name == SUPERUSER).and_then(|role| role.verifier))
}
