//! The requests that create an object without a unique name, and that an `Idempotency-Key` makes safe to repeat.

/// The request header.
pub const KEY: &str = "idempotency-key";
/// The response header that marks the stored response of an earlier request.
pub const REPLAYED: &str = "idempotent-replayed";

/// The path of each such `POST`, and what it creates, as the catalog's table is named.
pub const ROUTES: [(&str, &str); 13] = [
    ("/api/v2/api_keys", "api_key"),
    ("/api/v2/projects", "project"),
    ("/api/v2/projects/*/branches", "branch"),
    ("/api/v2/projects/*/branches/*/restore", "branch"),
    ("/api/v2/projects/*/branches/*/snapshot", "snapshot"),
    ("/api/v2/projects/*/endpoints", "endpoint"),
    ("/api/v2/projects/*/snapshots/*/restore", "branch"),
    ("/ogel/v1/drills", "drill"),
    ("/ogel/v1/imports", "import"),
    ("/ogel/v1/notifications/destinations", "destination"),
    ("/ogel/v1/projects/*/branches/*/reset", "branch"),
    ("/ogel/v1/projects/*/branches/*/upgrades", "upgrade"),
    ("/ogel/v1/projects/*/masking/copies", "project"),
];

/// What a `POST` to this path creates, if the route is one of [`ROUTES`]. The path has no query string.
pub fn created_by(path: &str) -> Option<&'static str> {
    let matches = |pattern: &str| {
        pattern.split('/').count() == path.split('/').count()
            && pattern.split('/').zip(path.split('/')).all(|(expected, part)| expected == "*" || expected == part)
    };
    ROUTES.into_iter().find(|(pattern, _)| matches(pattern)).map(|(_, created)| created)
}
