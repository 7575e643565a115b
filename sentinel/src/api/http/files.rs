//! The dashboard's files, which are part of the program: modules as browsers read them, without a build step.

use axum::Router;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use holdfast_proto::acl;

/// Path, type and content.
macro_rules! file {
    ($path:literal, $kind:expr, $file:literal) => {
        ($path, $kind, include_bytes!(concat!("../../../dashboard/", $file)) as &[u8])
    };
}

const MODULE: &str = "text/javascript; charset=utf-8";

const FILES: [(&str, &str, &[u8]); 20] = [
    file!("/", "text/html; charset=utf-8", "index.html"),
    file!("/style.css", "text/css; charset=utf-8", "style.css"),
    file!("/icon.svg", "image/svg+xml", "icon.svg"),
    file!("/app.js", MODULE, "app.js"),
    file!("/data.js", MODULE, "data.js"),
    file!("/parts.js", MODULE, "parts.js"),
    file!("/charts.js", MODULE, "charts.js"),
    file!("/overview.js", MODULE, "overview.js"),
    file!("/topology.js", MODULE, "topology.js"),
    file!("/slots.js", MODULE, "slots.js"),
    file!("/moves.js", MODULE, "moves.js"),
    file!("/crossings.js", MODULE, "crossings.js"),
    file!("/events.js", MODULE, "events.js"),
    file!("/keys.js", MODULE, "keys.js"),
    file!("/lists.js", MODULE, "lists.js"),
    file!("/backups.js", MODULE, "backups.js"),
    file!("/restore.js", MODULE, "restore.js"),
    file!("/access.js", MODULE, "access.js"),
    file!("/instances.js", MODULE, "instances.js"),
    file!("/preact.js", MODULE, "../../third-party/htm/standalone.module.js"),
];

pub(super) fn pages<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.into_iter().fold(Router::new(), |pages, (path, kind, content)| {
        let tag = format!("\"{}\"", &acl::hash(content)[..16]);
        let page = async move |headers: HeaderMap| answer(&headers, kind, &tag, content);
        pages.route(path, get(page))
    })
}

/// A browser asks each time whether it has the newest; then only that is said.
fn answer(headers: &HeaderMap, kind: &'static str, tag: &str, content: &'static [u8]) -> Response {
    let known = headers.get(header::IF_NONE_MATCH).is_some_and(|known| known == tag);
    let cached = [(header::CACHE_CONTROL, "no-cache"), (header::ETAG, tag)];
    match known {
        true => (StatusCode::NOT_MODIFIED, cached).into_response(),
        false => (cached, [(header::CONTENT_TYPE, kind)], content).into_response(),
    }
}
