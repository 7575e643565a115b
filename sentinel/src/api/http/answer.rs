//! Bodies of requests and answers.

use std::time::Duration;

use axum::body::{self, to_bytes};
use axum::extract::{FromRequest, Request};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use holdfast_proto::sentinel_client::ClientError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json as object;
use tokio::time::timeout;
use tonic::Code;

/// The longest request: a user's rules.
const BODY_BYTES_MAX: usize = 256 * 1024;

/// Who promises a body has to send it.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn done() -> Answer {
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Why something is not done; the text is for people.
#[derive(Debug)]
pub(super) struct Problem(pub(super) StatusCode, pub(super) String);

impl Problem {
    pub(super) fn bad(text: impl Into<String>) -> Self {
        Self(StatusCode::BAD_REQUEST, text.into())
    }

    pub(super) fn not_found(text: impl Into<String>) -> Self {
        Self(StatusCode::NOT_FOUND, text.into())
    }

    pub(super) fn no_topology() -> Self {
        Self::unavailable("the sentinel sent no topology")
    }

    pub(super) fn unavailable(text: impl Into<String>) -> Self {
        Self(StatusCode::SERVICE_UNAVAILABLE, text.into())
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        (self.0, json(&object!({ "error": self.1 }))).into_response()
    }
}

impl From<ClientError> for Problem {
    fn from(error: ClientError) -> Self {
        let status = match &error {
            ClientError::Unavailable { .. } => StatusCode::SERVICE_UNAVAILABLE,
            ClientError::Refused(status) => match status.code() {
                Code::InvalidArgument => StatusCode::BAD_REQUEST,
                Code::NotFound => StatusCode::NOT_FOUND,
                _ => StatusCode::CONFLICT,
            },
        };
        Self(status, error.to_string())
    }
}

/// What most handlers give.
pub(super) type Answer = Result<Response, Problem>;

pub(super) fn json(value: &impl Serialize) -> Response {
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static("application/json")),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
    ];
    match serde_json::to_vec(value) {
        Ok(body) => (headers, body).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// A request's body, which must be JSON of this form.
pub(super) struct Body<T, const BYTES_MAX: usize = BODY_BYTES_MAX>(pub(super) T);

impl<T: DeserializeOwned + Send, S: Sync, const BYTES_MAX: usize> FromRequest<S>
    for Body<T, BYTES_MAX>
{
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        let body = read(request.into_body(), BYTES_MAX).await?;
        let wrong =
            |error| Problem::bad(format!("the body is not the JSON expected here: {error}"));
        serde_json::from_slice(&body).map(Self).map_err(wrong)
    }
}

/// The request, once all of its body is here.
pub(super) async fn arrived(request: Request) -> Result<Request, Problem> {
    let (head, body) = request.into_parts();
    Ok(Request::from_parts(head, read(body, BODY_BYTES_MAX).await?.into()))
}

async fn read(body: body::Body, bytes_max: usize) -> Result<body::Bytes, Problem> {
    let body = timeout(BODY_TIMEOUT, to_bytes(body, bytes_max)).await;
    let body = body.map_err(|_| Problem::bad("the body does not come"))?;
    body.map_err(|_| Problem::bad(format!("the body is longer than {bytes_max} bytes")))
}

pub(super) async fn unknown() -> Problem {
    Problem::not_found("there is nothing at this address")
}

/// Nothing but the dashboard's own files runs in the browser, and nobody may put the page into his own.
pub(super) async fn harden(request: Request, next: Next) -> Response {
    const HEADERS: [(HeaderName, &str); 4] = [
        (
            header::CONTENT_SECURITY_POLICY,
            "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
             connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        ),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ];
    let mut answer = next.run(request).await;
    for (name, value) in HEADERS {
        answer.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    answer
}
