//! The console: its files, and how a browser is known.
//!
//! - [`files`]: what is served.
//! - [`login`]: the browser's session.

mod files;
pub mod login;

use std::sync::Arc;

use axum::{
    Router,
    extract::Path,
    http::{HeaderMap, Uri},
    middleware::from_fn_with_state,
    response::Response,
    routing::get,
};
use control_plane_operations::Parts;
use ogel_service::http::described::{self, Routes};

use self::files::Files;
use crate::audit;

/// Paths that begin so have answers of their own to what is not there.
const NO_PAGES: [&str; 3] = ["api", "ogel", "v1"];

/// All routes of the console. Only that of the session is for programs too, and so only that one is described.
pub fn routes(parts: Arc<Parts>) -> Routes {
    if let Err(error) = parts.config.check_console() {
        tracing::error!("{error:#}");
        std::process::exit(2);
    }
    let session = described::get("Returns whether the console requires a login.", login::show)
        .post("Logs a browser in with an API key, for 12 hours.", login::log_in)
        .delete("Logs a browser out.", login::log_out);
    let files = Arc::new(Files::new(parts.config.console_dir.clone()));
    Routes::default()
        .at("/ogel/v1/session", session)
        .wrap(|router| router.route_layer(from_fn_with_state(parts.clone(), audit::record)))
        .with_state(parts)
        .wrap(|router| router.merge(pages(files)))
}

/// The browser finds out by itself what a path of its own shows: each of them is the same page.
fn pages(files: Arc<Files>) -> Router {
    let (of_page, of_file, of_chunk) = (files.clone(), files.clone(), files);
    let page = move |headers: HeaderMap| async move { of_page.page(&headers) };
    let file = move |Path(name): Path<String>, uri: Uri, headers: HeaderMap| async move {
        let answer: Response = match name.contains('.') || NO_PAGES.contains(&name.as_str()) {
            true => of_file.file(&name, &uri, &headers),
            false => of_file.page(&headers),
        };
        answer
    };
    let chunk = move |Path(name): Path<String>, uri: Uri, headers: HeaderMap| async move {
        of_chunk.file(&format!("chunks/{name}"), &uri, &headers)
    };
    Router::new()
        .route("/", get(page.clone()))
        .route("/projects/", get(page.clone()))
        .route("/projects/{*rest}", get(page))
        .route("/chunks/{name}", get(chunk))
        .route("/{name}", get(file))
}
