//! Routes that describe themselves. What a handler takes and answers is read off its signature, so that the description
//! (OpenAPI 3.1 at `GET /v1/openapi.json`) can say nothing else.

use std::{
    any::type_name,
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use axum::{
    Extension, Json, Router,
    body::{Body, Bytes},
    extract::{
        Path, Query, State,
        rejection::{JsonRejection, QueryRejection},
    },
    handler::Handler,
    http::{HeaderMap, Method, StatusCode, Uri, header::CONTENT_TYPE},
    routing::{self, MethodRouter},
};
use serde::Serialize;
use serde_json::{Map, Value, json};
use utoipa::ToSchema;

use super::ApiError;

const BYTES: &str = "application/octet-stream";
const JSON: &str = "application/json";
/// The field of an operation that says which right a caller needs.
const NEEDS: &str = "x-needs";
const OWN_PATH: &str = "/v1/openapi.json";
const SEE_DESCRIPTION: &str = "GET /v1/openapi.json describes all paths";

/// What is said of one method of a path.
#[derive(Debug, Default)]
pub struct Operation {
    parameters: Vec<Value>,
    body: Option<Value>,
    answers: Map<String, Value>,
    schemas: BTreeMap<String, Value>,
}

impl Operation {
    /// A reference to the type, which is described once.
    fn refer_to<T: ToSchema>(&mut self) -> Value {
        let mut parts = Vec::new();
        T::schemas(&mut parts);
        self.schemas.extend(parts.into_iter().map(|(name, schema)| (name, json!(schema))));
        let schema = json!(T::schema());
        // Lists and maps have no name of their own.
        if type_name::<T>().contains('<') {
            return schema;
        }
        self.schemas.insert(T::name().into_owned(), schema);
        json!({ "$ref": format!("#/components/schemas/{}", T::name()) })
    }

    /// It is answered like this. `status` is a code, or `default` for all others.
    pub fn answer(&mut self, status: &str, says: &str, content: &str, schema: Value) {
        self.answers
            .insert(status.to_owned(), json!({ "description": says, "content": { content: { "schema": schema } } }));
    }

    /// It is answered with this type, as JSON.
    pub fn answer_json<T: ToSchema>(&mut self, status: &str, says: &str) {
        let schema = self.refer_to::<T>();
        self.answer(status, says, JSON, schema);
    }

    /// Its body is this type, as JSON.
    pub fn take_json<T: ToSchema>(&mut self) {
        let schema = self.refer_to::<T>();
        self.body = Some(json!({ "content": { JSON: { "schema": schema } } }));
    }

    /// Its query has the fields of this type.
    pub fn take_query<T: ToSchema>(&mut self) {
        let mut parts = Vec::new();
        T::schemas(&mut parts);
        self.schemas.extend(parts.into_iter().map(|(name, schema)| (name, json!(schema))));
        let query = json!(T::schema());
        let required: Vec<&str> =
            query["required"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        for (name, schema) in query["properties"].as_object().into_iter().flatten() {
            let is_required = required.contains(&name.as_str());
            self.parameters.push(json!({ "name": name, "in": "query", "required": is_required, "schema": schema }));
        }
    }
}

/// A part of a request that a handler takes.
pub trait Takes {
    /// Adds it to the description; what comes with every request says nothing.
    fn describe(_operation: &mut Operation) {}
}

impl<S> Takes for State<S> {}
impl<T> Takes for Path<T> {}
impl<T> Takes for Extension<T> {}
impl Takes for HeaderMap {}

impl Takes for Body {
    fn describe(operation: &mut Operation) {
        operation.body = Some(json!({ "content": { BYTES: { "schema": { "type": "string", "format": "binary" } } } }));
    }
}

impl<T: ToSchema> Takes for Result<Query<T>, QueryRejection> {
    fn describe(operation: &mut Operation) {
        operation.take_query::<T>();
    }
}

impl<T: ToSchema> Takes for Result<Json<T>, JsonRejection> {
    fn describe(operation: &mut Operation) {
        operation.take_json::<T>();
    }
}

/// What a handler answers.
pub trait Answers {
    /// Adds it to the description.
    fn describe(operation: &mut Operation);
}

impl<T: ToSchema> Answers for Json<T> {
    fn describe(operation: &mut Operation) {
        operation.answer_json::<T>("200", "Done.");
    }
}

impl Answers for String {
    fn describe(operation: &mut Operation) {
        operation.answer("200", "Done.", "text/plain", json!({ "type": "string" }));
    }
}

impl Answers for &str {
    fn describe(operation: &mut Operation) {
        String::describe(operation);
    }
}

impl<T: Answers, E: Answers> Answers for Result<T, E> {
    fn describe(operation: &mut Operation) {
        T::describe(operation);
        E::describe(operation);
    }
}

/// A handler's signature.
pub trait Described<Arguments> {
    /// Adds it to the description.
    fn describe(operation: &mut Operation);
}

macro_rules! signatures {
    ($([$($argument:ident)*])*) => { $(
        impl<F, Answer, $($argument),*> Described<($($argument,)*)> for F
        where
            F: FnOnce($($argument),*) -> Answer,
            Answer: Future,
            Answer::Output: Answers,
            $($argument: Takes),*
        {
            fn describe(operation: &mut Operation) {
                $($argument::describe(operation);)*
                Answer::Output::describe(operation);
            }
        }
    )* };
}

signatures!([] [A] [A B] [A B C] [A B C D] [A B C D E]);

/// One method of a path. It is described when somebody asks: a client waits for each start of a compute.
struct Handled {
    method: &'static str,
    says: String,
    needs: Option<Value>,
    /// The name and description of an optional request header.
    header: Option<[&'static str; 2]>,
    describe: fn(&mut Operation),
}

/// What can be done at one path.
pub struct Methods<S> {
    router: MethodRouter<S>,
    handled: Vec<Handled>,
}

impl<S: Clone + Send + Sync + 'static> Methods<S> {
    /// Says which right a caller needs for the method that was added last. The service enforces it, from [`Routes::needs`].
    pub fn needs(mut self, right: impl Serialize) -> Self {
        self.handled.last_mut().expect("it is made with a method").needs = Some(json!(right));
        self
    }

    fn add(mut self, method: &'static str, says: &str, describe: fn(&mut Operation), router: MethodRouter<S>) -> Self {
        self.handled.push(Handled { method, says: says.to_owned(), needs: None, header: None, describe });
        Self { router: self.router.merge(router), ..self }
    }
}

macro_rules! methods {
    ($($method:ident)*) => {
        impl<S: Clone + Send + Sync + 'static> Methods<S> { $(
            #[doc = concat!("Also `", stringify!($method), "`.")]
            pub fn $method<T: 'static, D, H: Handler<T, S> + Described<D>>(self, says: &str, handler: H) -> Self {
                self.add(stringify!($method), says, H::describe, routing::$method(handler))
            }
        )* }

        $(
            #[doc = concat!("What `", stringify!($method), "` does at a path, in a sentence and as a handler.")]
            pub fn $method<S, T, D, H>(says: &str, handler: H) -> Methods<S>
            where
                S: Clone + Send + Sync + 'static,
                T: 'static,
                H: Handler<T, S> + Described<D>,
            {
                Methods { router: MethodRouter::new(), handled: Vec::new() }.$method(says, handler)
            }
        )*
    };
}

methods!(delete get patch post put);

/// Paths, what can be done there, and its description.
pub struct Routes<S = ()> {
    router: Router<S>,
    paths: BTreeMap<String, Vec<Handled>>,
}

impl<S: Clone + Send + Sync + 'static> Default for Routes<S> {
    fn default() -> Self {
        Self { router: Router::new(), paths: BTreeMap::new() }
    }
}

impl<S: Clone + Send + Sync + 'static> Routes<S> {
    /// Adds a path, written as `/v1/thing/{id}`.
    pub fn at(mut self, path: &str, methods: Methods<S>) -> Self {
        self.paths.insert(path.to_owned(), methods.handled);
        Self { router: self.router.route(path, methods.router), ..self }
    }

    /// Adds others.
    pub fn merge(mut self, other: Routes<S>) -> Self {
        self.paths.extend(other.paths);
        Self { router: self.router.merge(other.router), ..self }
    }

    /// Adds others below a path.
    pub fn nest(mut self, root: &str, other: Routes<S>) -> Self {
        self.paths.extend(other.paths.into_iter().map(|(path, described)| (format!("{root}{path}"), described)));
        Self { router: self.router.nest(root, other.router), ..self }
    }

    /// Each path and method, with the right that its description says it needs.
    pub fn needs(&self) -> impl Iterator<Item = (&str, Method, Option<&Value>)> {
        self.paths.iter().flat_map(|(path, handled)| {
            handled
                .iter()
                .filter_map(|one| Some((path.as_str(), one.method.to_uppercase().parse().ok()?, one.needs.as_ref())))
        })
    }

    /// Describes an optional header, by name and purpose, for the `POST` of each path that `accepts` it.
    pub fn describe_header(mut self, header: [&'static str; 2], accepts: fn(&str) -> bool) -> Self {
        let methods = self.paths.iter_mut().filter(|(path, _)| accepts(path)).flat_map(|(_, handled)| handled);
        methods.filter(|one| one.method == "post").for_each(|one| one.header = Some(header));
        self
    }

    /// Puts something before or behind all that there is so far.
    pub fn wrap(self, wrap: impl FnOnce(Router<S>) -> Router<S>) -> Self {
        Self { router: wrap(self.router), ..self }
    }

    /// Gives the handlers what they share.
    pub fn with_state(self, state: S) -> Routes {
        Routes { router: self.router.with_state(state), paths: self.paths }
    }
}

impl Routes {
    /// Serves them and their description. Whatever else is asked for is refused as everything is.
    pub fn into_router(self, title: &str) -> Router {
        let (paths, title) = (self.paths, title.to_owned());
        // Routers are cloned for each connection, and share the text.
        let text = Arc::new(LazyLock::new(move || Bytes::from(description(&title, &paths).to_string())));
        self.router
            .route(OWN_PATH, routing::get(move || async move { ([(CONTENT_TYPE, JSON)], Bytes::clone(&text)) }))
            .method_not_allowed_fallback(not_allowed)
            .fallback(nothing_there)
    }
}

fn description(title: &str, paths: &BTreeMap<String, Vec<Handled>>) -> Value {
    let mut schemas = BTreeMap::new();
    let mut paths: BTreeMap<&str, Value> =
        paths.iter().map(|(path, handled)| (path.as_str(), describe_path(path, handled, &mut schemas))).collect();
    let json = json!({ "description": "OpenAPI 3.1.", "content": { JSON: { "schema": { "type": "object" } } } });
    paths.insert(
        OWN_PATH,
        json!({ "get": { "summary": "Get this OpenAPI description.", "responses": { "200": json } } }),
    );
    let bearer = json!({ "type": "http", "scheme": "bearer" });
    json!({
        "openapi": "3.1.0",
        "info": { "title": title, "version": env!("CARGO_PKG_VERSION") },
        "paths": paths,
        "components": { "schemas": schemas, "securitySchemes": { "token": bearer } },
        "security": [{ "token": [] }, {}],
    })
}

/// The types that it refers to are added to `schemas`.
fn describe_path(path: &str, handled: &[Handled], schemas: &mut BTreeMap<String, Value>) -> Value {
    let mut described = json!({});
    for Handled { method, says, needs, header, describe } in handled {
        let mut operation = Operation::default();
        describe(&mut operation);
        if let Some([name, purpose]) = header {
            let schema = json!({ "type": "string" });
            let header = json!({ "name": name, "in": "header", "description": purpose, "schema": schema });
            operation.parameters.push(header);
        }
        let one = &mut described[*method];
        *one = json!({ "summary": says, "parameters": operation.parameters, "responses": operation.answers });
        if let Some(body) = operation.body {
            one["requestBody"] = body;
        }
        if let Some(right) = needs {
            one[NEEDS] = right.clone();
        }
        for (name, schema) in operation.schemas {
            let known = schemas.entry(name).or_insert_with(|| schema.clone());
            debug_assert_eq!(*known, schema, "two types have one name");
        }
    }
    let named = path.split(['{', '}']).skip(1).step_by(2);
    let parameters: Vec<Value> = named
        .map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }))
        .collect();
    if !parameters.is_empty() {
        described["parameters"] = parameters.into();
    }
    described
}

async fn not_allowed(method: Method, uri: Uri) -> ApiError {
    let error = format!("method {method} is not allowed for {}", uri.path());
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, error, SEE_DESCRIPTION)
}

async fn nothing_there(uri: Uri) -> ApiError {
    ApiError::not_found(format!("path {} does not exist", uri.path()), SEE_DESCRIPTION)
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;
    use crate::http::Sent;

    #[derive(Serialize, Deserialize, ToSchema)]
    struct Thing {
        /// What it weighs.
        weight: Option<ogel_ids::Lsn>,
    }

    #[derive(Deserialize, ToSchema)]
    #[expect(dead_code, reason = "only its type is read")]
    struct Which {
        colour: String,
        size: Option<u32>,
    }

    async fn list(State(_): State<u8>, _: Result<Query<Which>, QueryRejection>) -> Json<Vec<Thing>> {
        Json(Vec::new())
    }

    async fn make(_: Path<String>, thing: Sent<Thing>) -> Result<Json<Thing>, ApiError> {
        thing.read("").map(Json)
    }

    #[test]
    fn a_right_belongs_to_the_method_before_it() {
        let methods = put("Makes one.", make).needs("write").get("All things.", list);
        let routes = Routes::<u8>::default().at("/{colour}", methods);
        let mut needs: Vec<_> = routes.needs().collect();
        needs.sort_by_key(|(_, method, _)| method.to_string());
        assert_eq!(needs, [("/{colour}", Method::GET, None), ("/{colour}", Method::PUT, Some(&json!("write")))]);
    }

    #[test]
    fn handlers_are_described_by_their_signatures() {
        let things = Routes::default().at("/{colour}", put("Makes one.", make));
        let routes = Routes::<u8>::default().at("/v1/things", get("All things.", list)).nest("/v1", things);
        let whole = description("things", &routes.paths);
        let (paths, schemas) = (&whole["paths"], whole["components"]["schemas"].as_object().expect("types"));
        let all = &paths["/v1/things"]["get"];
        let schema = &all["responses"]["200"]["content"][JSON]["schema"];
        assert_eq!(schema["items"]["properties"]["weight"]["oneOf"][0]["description"], "What it weighs.");
        let parameters: Vec<_> = all["parameters"].as_array().expect("a list").iter().collect();
        let described: Vec<_> = parameters.iter().map(|one| (&one["name"], &one["required"])).collect();
        assert_eq!(described, [(&json!("colour"), &json!(true)), (&json!("size"), &json!(false))]);
        let one = &paths["/v1/{colour}"];
        assert_eq!(one["parameters"][0]["name"], "colour");
        assert_eq!(one["put"]["requestBody"]["content"][JSON]["schema"]["$ref"], "#/components/schemas/Thing");
        let answers: Vec<_> = one["put"]["responses"].as_object().expect("answers").keys().collect();
        assert_eq!(answers, ["200", "default"]);
        assert_eq!(schemas.keys().collect::<Vec<_>>(), ["Lsn", "ServiceError", "Thing"]);
        assert_eq!(schemas["Thing"]["properties"]["weight"]["oneOf"][0]["description"], "What it weighs.");
    }
}
