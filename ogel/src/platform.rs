//! The commands' side of the control plane's API.

pub mod deleted;
mod place;
pub mod responses;
mod retry;
mod trust;

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, bail, ensure};
use ogel_api::{client::optional, v2};
use parking_lot::Mutex;
use reqwest::{Client as Http, Method, RequestBuilder, Response, StatusCode, Url, header::CONTENT_TYPE};
use serde_json::Value;

use crate::{
    client::Client,
    cluster::Cluster,
    errors::Code,
    layout::{CONTROL_PLANE, Layout},
    names::instead,
    progress::say,
    protocol::{Request, UNKNOWN_REQUEST, answers::ServedApi},
    received::{NOT_UNDERSTOOD, Received, parse},
};
pub use place::{KEYS, Login, Place, Sql, elsewhere, folder_is_named, name_folder, named, read_address};
use responses::{ErrorBody, ProjectPage};
use trust::Trust;
pub use trust::read_fingerprint;

/// A change is answered when it is done.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Somebody is there, or it is not worth waiting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// People look at the past for hours.
const LONGEST_HELD: Duration = Duration::from_secs(365 * 24 * 3600);
const SCHEME: &str = "postgresql://";
/// This machine, as addresses name it.
const OWN_HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

/// What lasts as long as this is held.
pub type Held = Response;

/// There is no project of that name.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unknown(String);

/// The control plane has said no.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Refused {
    status: StatusCode,
    /// Empty if the response has none.
    pub code: String,
    message: String,
}

impl Refused {
    /// Replaces the control plane's hint in a refusal with this status. Other errors are unchanged.
    pub fn with_hint(mut error: anyhow::Error, status: StatusCode, hint: &str) -> anyhow::Error {
        if let Some(Self { message, .. }) = error.downcast_mut::<Self>().filter(|refused| refused.status == status) {
            *message = crate::hints::replace(message, hint);
        }
        error
    }

    /// Whether an error is a refusal with this status.
    pub fn is(error: &anyhow::Error, status: StatusCode) -> bool {
        error.downcast_ref::<Self>().is_some_and(|refused| refused.status == status)
    }
}

/// The API of a cluster.
pub struct Api {
    http: Http,
    trust: Arc<Trust>,
    /// Where it is, with `/api/v2`.
    pub url: String,
    /// A key for it.
    pub key: String,
    /// Where its databases are reached from here, if not where connection strings say.
    pub sql: Option<Sql>,
    /// Whether it is that of the cluster in the folder.
    pub is_local: bool,
    /// Whether `main` means the database of a cluster in the folder, and no project.
    pub has_main: bool,
    /// Whether `ogel login` leads there, and this command says nothing of it.
    pub is_login: bool,
}

impl Api {
    /// The API of the place that counts for this command. Where that is the local cluster, its daemon serves projects from now on, and keeps a key for its owner.
    pub async fn open(layout: &Layout) -> anyhow::Result<Api> {
        if let Some(place) = Place::find()? {
            if place.is_login {
                say(&format!("using the cluster at {}", place.root));
            }
            let api = Api { has_main: is_here(layout)?, ..Self::of(place)? };
            api.refuse_plain().await?;
            return Ok(api);
        }
        Self::of_folder(layout, &Request::Platform).await
    }

    /// That of the cluster in the folder, whose daemon starts what the `request` asks for.
    pub async fn of_folder(layout: &Layout, request: &Request) -> anyhow::Result<Api> {
        let served: ServedApi = match Client::connect_running(layout).await?.ask(request, say).await {
            Err(error) if error.to_string().starts_with(UNKNOWN_REQUEST) => {
                bail!(
                    "the cluster was started by an older ogel that does not support this command; nothing was \
                     changed; hint: run `ogel restart`, then repeat the command"
                )
            }
            served => served?,
        };
        let api = Self::local(served.api.trim_end_matches("/api/v2").to_owned(), &served.key_file)?;
        Ok(Api { sql: Cluster::load(layout).ok().flatten().and_then(|cluster| cluster.proxy_from_here()), ..api })
    }

    /// That of the cluster in the folder, for those who only look: nothing is started.
    pub fn as_it_runs(layout: &Layout, port: u16) -> anyhow::Result<Api> {
        Self::local(format!("http://127.0.0.1:{port}"), &layout.data(CONTROL_PLANE).join("api.key"))
    }

    fn local(root: String, key_file: &Path) -> anyhow::Result<Api> {
        let key =
            std::fs::read_to_string(key_file).with_context(|| format!("could not read {}", key_file.display()))?;
        let api = Self::of(Place { root, key: key.trim().to_owned(), certificate: None, sql: None, is_login: false })?;
        Ok(Api { is_local: true, has_main: true, ..api })
    }

    /// That of a place elsewhere.
    pub fn of(place: Place) -> anyhow::Result<Api> {
        let Place { root, key, certificate, sql, is_login } = place;
        let trust = Trust::new(certificate);
        let http = trust.client(Http::builder().no_proxy().timeout(TIMEOUT).connect_timeout(CONNECT_TIMEOUT))?;
        Ok(Api { http, trust, url: format!("{root}/api/v2"), key, sql, is_local: false, has_main: false, is_login })
    }

    /// Where it is.
    pub fn root(&self) -> &str {
        self.url.trim_end_matches("/api/v2")
    }

    /// Whether a cluster answers there, and shows a certificate that is believed. It gets no key.
    pub async fn check_is_cluster(&self) -> anyhow::Result<()> {
        let answer = self.http.get(format!("{}/projects", self.url)).send().await;
        let answer = answer.map_err(|error| self.unreached(error))?;
        let status = answer.status();
        let code = error_code(&answer.bytes().await?);
        // In these words only a cluster asks for a key.
        let is_one = status == StatusCode::UNAUTHORIZED && code == "UNAUTHORIZED";
        ensure!(is_one, "{} is not an OgelBase cluster, or is not ready: it returned {status}", self.root());
        Ok(())
    }

    /// A proxy refuses what others on the way can read. It is asked before it gets a key.
    async fn refuse_plain(&self) -> anyhow::Result<()> {
        let Some(place) = self.root().strip_prefix("http://") else { return Ok(()) };
        let host = place.rsplit_once(':').map_or(place, |(host, _)| host);
        if OWN_HOSTS.contains(&host) {
            return Ok(());
        }
        let answer = self.http.get(format!("{}/healthz", self.root())).send().await;
        let status = answer.map_err(|error| self.unreached(error))?.status();
        ensure!(
            status != StatusCode::FORBIDDEN,
            "{place} does not accept API keys over an unencrypted connection; hint: set OGEL_API=https://{place}"
        );
        Ok(())
    }

    /// Asks at a path below `/api/v2`, or one of `/ogel`, and returns the answer; a refusal is an error with its message.
    pub async fn ask(&self, method: Method, path: &str, body: Option<&Value>) -> anyhow::Result<Value> {
        let answer = self.send_with_retries(self.request(method, path, body)).await?;
        self.read(&answer.bytes().await?)
    }

    /// A POST without a time limit, for an operation whose duration depends on the data.
    pub async fn post_and_wait(&self, path: &str) -> anyhow::Result<Value> {
        let answer = self.send(self.request(Method::POST, path, None).timeout(LONGEST_HELD)).await?;
        self.read(&answer.bytes().await?)
    }

    /// A POST whose response is read as it arrives, without a time limit.
    pub async fn stream(&self, path: &str, body: &Value) -> anyhow::Result<Held> {
        self.send(self.request(Method::POST, path, Some(body)).timeout(LONGEST_HELD)).await
    }

    /// A GET whose response is read as it arrives, without a time limit.
    pub async fn download(&self, path: &str) -> anyhow::Result<Response> {
        self.send(self.request(Method::GET, path, None).timeout(LONGEST_HELD)).await
    }

    /// Asks for something that lasts as long as the answer is held. The first line of that is returned, too.
    pub async fn hold(&self, path: &str, body: &Value) -> anyhow::Result<(Value, Held)> {
        let (mut answer, mut line) = (self.stream(path, body).await?, Vec::new());
        while !line.contains(&b'\n') {
            line.extend(answer.chunk().await?.context(NOT_UNDERSTOOD)?);
        }
        Ok((self.read(&line)?, answer))
    }

    /// Sends a PUT with a binary body.
    pub async fn put_bytes(&self, path: &str, body: Vec<u8>) -> anyhow::Result<()> {
        self.send(self.request(Method::PUT, path, None).body(body)).await?.bytes().await?;
        Ok(())
    }

    /// As [`Self::put_bytes`], but without a time limit. Returns the response.
    pub async fn put_slowly(&self, path: &str, body: Vec<u8>) -> anyhow::Result<Value> {
        self.read(
            &self.send(self.request(Method::PUT, path, None).body(body).timeout(LONGEST_HELD)).await?.bytes().await?,
        )
    }

    fn read(&self, text: &[u8]) -> anyhow::Result<Value> {
        let mut answer = serde_json::from_slice(text).context(NOT_UNDERSTOOD)?;
        if let Some(sql) = self.sql.as_ref().filter(|sql| sql.is_far) {
            lead_from_here(&mut answer, sql);
        }
        Ok(answer)
    }

    fn request(&self, method: Method, path: &str, body: Option<&Value>) -> RequestBuilder {
        let root = if path.starts_with("/ogel/") { self.root() } else { &self.url };
        let request = self.http.request(method, format!("{root}{path}")).bearer_auth(&self.key);
        match body {
            Some(body) => request.header(CONTENT_TYPE, "application/json").body(body.to_string()),
            None => request,
        }
    }

    async fn send(&self, request: RequestBuilder) -> anyhow::Result<Response> {
        let response = match request.send().await {
            Ok(response) => response,
            Err(error) => bail!(self.unreached(error)),
        };
        let status = response.status();
        if status.is_success() {
            warn_of_omission(&response);
            return Ok(response);
        }
        let body = response.bytes().await?;
        let code = error_code(&body);
        let mut message = match refusal(&body) {
            Some(message) => message,
            None => format!("the control plane returned {status} without an error message"),
        };
        if self.is_login && status == StatusCode::UNAUTHORIZED {
            message += &format!("; hint: log in with a new key: `ogel login {}`", self.root());
        }
        bail!(Refused { status, code, message })
    }

    /// Why nobody has answered, and what to do.
    fn unreached(&self, error: reqwest::Error) -> anyhow::Error {
        let (root, error) = (self.root(), error.without_url());
        if let Some(shown) = self.trust.refused() {
            return Distrust { root: root.to_owned(), was_known: self.trust.knows_one(), shown }.into();
        }
        let next = match self.is_local {
            true => "could not reach the control plane; hint: see `ogel logs control-plane`".to_owned(),
            false => format!("could not reach {root}; hint: check the address, and that the cluster is running"),
        };
        anyhow::Error::from(error).context(Code::Unreachable.error(next))
    }

    /// GET.
    pub async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.ask(Method::GET, path, None).await
    }

    /// All projects.
    pub async fn projects(&self) -> anyhow::Result<Vec<Received<v2::Project>>> {
        self.projects_like("").await
    }

    /// Those with a word of letters in their name or id.
    pub async fn projects_like(&self, word: &str) -> anyhow::Result<Vec<Received<v2::Project>>> {
        let (mut all, mut cursor) = (Vec::new(), String::new());
        loop {
            let page: ProjectPage =
                parse(self.get(&format!("/projects?limit=400&search={word}&cursor={cursor}")).await?)?;
            if page.projects.is_empty() {
                return Ok(all);
            }
            all.extend(page.projects);
            let Some(next) = page.pagination else { return Ok(all) };
            cursor = next.cursor;
        }
    }

    /// All branches of the project with this ID.
    pub async fn branches(&self, project: &str) -> anyhow::Result<Vec<v2::Branch>> {
        Ok(parse::<v2::answers::Branches>(self.get(&format!("/projects/{project}/branches")).await?)?.branches)
    }

    /// The project with this id, or the only one with this name.
    pub async fn project(&self, named: &str) -> anyhow::Result<Received<v2::Project>> {
        let all = self.projects().await?;
        if let Some(project) = all.iter().find(|project| project.id == named) {
            return Ok(project.clone());
        }
        let mut found: Vec<_> = all.iter().filter(|project| project.name == named).collect();
        // Names are trimmed when a project is created; earlier releases did not do that.
        if found.is_empty() {
            found.extend(all.iter().filter(|project| project.name == named.trim()));
        }
        // Who has called a project `main` goes on meaning it.
        if found.len() > 1 {
            found.retain(|project| !is_of_ogel_up(project));
        }
        let mut found = found.into_iter();
        match (found.next(), found.next()) {
            (Some(project), None) => Ok(project.clone()),
            (Some(_), Some(_)) => {
                bail!("several projects are named {named:?}; hint: specify the ID that `ogel project list` shows")
            }
            (None, _) => {
                let names = all.iter().map(|project| project.name.as_str());
                bail!(Unknown(format!("there is no project {named:?}{}", instead(named, names, "ogel project list"))))
            }
        }
    }
}

/// Whether a project is the database that `ogel up` has made.
pub fn is_of_ogel_up(project: &v2::Project) -> bool {
    project.creation_source == ogel_api::endpoint_cache::CREATION_SOURCE
}

/// A command can repeat a request, but prints each warning once.
fn warn_of_omission(response: &Response) {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let omitted = response.headers().get(optional::OMITTED).and_then(|value| value.to_str().ok());
    if let Some(omitted) = omitted.filter(|omitted| PRINTED.lock().insert((*omitted).to_owned())) {
        say(&optional::warning(omitted));
    }
}

/// Empty if the response has none.
fn error_code(body: &[u8]) -> String {
    let error = serde_json::from_slice(body).ok().and_then(|body| parse::<ErrorBody>(body).ok());
    error.and_then(|error| error.code).unwrap_or_default()
}

/// What a refusal says; the proxy says it in plain text.
fn refusal(text: &[u8]) -> Option<String> {
    match serde_json::from_slice::<Value>(text) {
        Ok(refusal) => parse::<ErrorBody>(refusal).ok()?.message,
        Err(_) => std::str::from_utf8(text).ok().map(str::trim).filter(|text| !text.is_empty()).map(str::to_owned),
    }
}

/// A server shows a certificate that is not believed, so nothing was sent.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.text())]
pub struct Distrust {
    root: String,
    /// Whether somebody has accepted another one.
    pub was_known: bool,
    /// Its fingerprint.
    pub shown: String,
}

impl Distrust {
    fn text(&self) -> String {
        let Self { root, was_known, shown } = self;
        match was_known {
            true => format!(
                "{root} presented the certificate {shown}, which is not the one you accepted; nothing was sent, \
                 because the connection may be intercepted; hint: if the certificate was renewed, run `ogel logout`, \
                 then `ogel login {root}`"
            ),
            false => format!(
                "this system does not trust the certificate of {root} (fingerprint {shown}), so nothing was sent; \
                 hint: review and accept it with `ogel login {root}`"
            ),
        }
    }
}

/// Connection strings name the proxy as its own machine reaches it, unless somebody has given it a name. From elsewhere it is where one has logged in.
fn lead_from_here(answer: &mut Value, sql: &Sql) {
    match answer {
        Value::String(text) if text.starts_with(SCHEME) => {
            if let Some(led) = led(text, sql) {
                *text = led;
            }
        }
        Value::Array(all) => all.iter_mut().for_each(|one| lead_from_here(one, sql)),
        Value::Object(all) => all.values_mut().for_each(|one| lead_from_here(one, sql)),
        _ => {}
    }
}

fn led(text: &str, sql: &Sql) -> Option<String> {
    let url = Url::parse(text).ok()?;
    // One without a password that names no compute leads to a port of that machine, and to no proxy.
    let is_own = OWN_HOSTS.contains(&url.host_str()?) && (url.password().is_some() || url.username().contains(".ep-"));
    let place = text.find('@')? + 1;
    let end = place + text[place..].find('/')?;
    let host = if sql.host.contains(':') { format!("[{}]", sql.host) } else { sql.host.clone() };
    let mut rest = text[end..].to_owned();
    // Some programs encrypt only when they are told.
    if !OWN_HOSTS.contains(&host.as_str()) && !rest.contains("sslmode=") {
        rest += if rest.contains('?') { "&sslmode=require" } else { "?sslmode=require" };
    }
    is_own.then(|| format!("{}{host}:{}{rest}", &text[..place], sql.port))
}

/// Whether `main` is the database of a cluster in this folder.
pub fn is_here(layout: &Layout) -> anyhow::Result<bool> {
    Ok(match named() {
        // A cluster elsewhere is never the one beside it.
        Some(address) => !address.starts_with("https://") && layout.config().exists(),
        None => elsewhere()?.is_none(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn connection_strings_lead_from_here() {
        let sql = Sql { host: "db.example.com".into(), port: 5, is_far: true };
        let string = |place: &str| format!("postgresql://a.ep-b:p%40@{place}/c?sslmode=require");
        let mut answer =
            json!({ "uris": [{ "uri": string("127.0.0.1:55432") }, string("x.example.com:1")], "name": "a" });
        lead_from_here(&mut answer, &sql);
        let expected =
            json!({ "uris": [{ "uri": string("db.example.com:5") }, string("x.example.com:1")], "name": "a" });
        assert_eq!(answer, expected);
        let mut encrypted = json!("postgresql://a.ep-b@localhost:55432/c");
        lead_from_here(&mut encrypted, &sql);
        assert_eq!(encrypted, "postgresql://a.ep-b@db.example.com:5/c?sslmode=require");
    }
}
