//! The status page at `/`. It is a single file that loads no external resources.

use std::fmt::Write as _;
use std::sync::LazyLock;

use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, VARY,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest as _, Sha256};

use super::findings::group;
use super::source::Source;
use super::status::{Finding, Status};
use super::view::View;

const STYLE: &str = include_str!("page/style.css");
const SCRIPT: &str = include_str!("page/script.js");

static PAGE: LazyLock<String> = LazyLock::new(|| {
    let page = include_str!("page/index.html");
    page.replace("{style}", STYLE).replace("{script}", SCRIPT)
});

/// The content security policy. It allows only the inline style and script, `data:` images and
/// same-origin requests.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    let hash = |text: &str| format!("'sha256-{}'", STANDARD.encode(Sha256::digest(text)));
    format!(
        "default-src 'none'; style-src {}; script-src {}; connect-src 'self'; img-src data:; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'",
        hash(STYLE),
        hash(SCRIPT)
    )
});

/// Serves the HTML page to browsers, and a plain-text summary to clients such as `curl`.
pub(crate) async fn page<S: Source>(State(source): State<S>, headers: HeaderMap) -> Response {
    let accepted = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    let common = [(VARY, "accept"), (CACHE_CONTROL, "no-cache")];
    if !accepted.contains("text/html") {
        return (common, text(&source.view().await)).into_response();
    }

    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (CONTENT_SECURITY_POLICY, POLICY.as_str()),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ];
    (common, headers, PAGE.as_str()).into_response()
}

fn text(view: &View) -> String {
    let mut text = match view.own() {
        Some(own) => format!("cosigner {}, member {} ({})\n\n", own.version, own.node_id, own.role),
        None => "cosigner\n\n".to_owned(),
    };

    if view.findings.is_empty() {
        text.push_str("all is well\n");
        text.extend(view.own().and_then(Status::margin).map(|margin| margin + "\n"));
    }
    for group in group(&view.findings) {
        let Finding { text: found, remedy, .. } = &group.cause;
        let age = group.cause.age(view.now.0 / 1000);
        let _ = write!(text, "{found} ({age})\n  {remedy}\n{}", group.symptom_lines());
    }

    text.push_str(
        "\nOpen this address in a browser for the status page. For scripts: /readyz, \
                   /status, /metrics\n",
    );
    text
}
