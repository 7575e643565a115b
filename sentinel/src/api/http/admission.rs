//! Who asks, and whether he may: a token in the header `Authorization`, or in the cookie that a browser got for it.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use holdfast_platform::clock;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::v1::{Operator, OperatorRole};
use serde::Deserialize;
use serde_json::json;

use super::answer::{Body, Problem, json};
use super::shared::Shared;
use crate::metadata::access::role_name;

/// Who made a request.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) name: String,
    pub(super) role: OperatorRole,
    /// The ids of those that it is limited to; empty: it has no limit.
    instances: Vec<u32>,
}

impl Caller {
    pub(super) fn may(&self, role: OperatorRole) -> bool {
        self.role as i32 >= role as i32
    }

    pub(super) fn is_limited(&self) -> bool {
        !self.instances.is_empty()
    }

    pub(super) fn may_use(&self, instance: InstanceId) -> bool {
        !self.is_limited() || self.instances.contains(&instance.0)
    }

    /// `what` ends the sentence "ann may not".
    pub(super) fn check_unlimited(&self, what: &str) -> Result<(), Problem> {
        if !self.is_limited() {
            return Ok(());
        }
        let text = format!("{} is limited to its own instances, and may not {what}", self.name);
        Err(Problem(StatusCode::FORBIDDEN, text))
    }
}

/// Lets those in who have at least the role; handlers find the [`Caller`] in the request.
pub(super) async fn admit(
    State((shared, role)): State<(Arc<Shared>, OperatorRole)>,
    mut request: Request,
    next: Next,
) -> Response {
    let caller = match caller(&shared, request.method(), request.headers()) {
        Ok(caller) => caller,
        Err(problem) => return problem.into_response(),
    };
    if !caller.may(role) {
        let text = format!(
            "this needs the role {}; {} is {}",
            role_name(role),
            caller.name,
            role_name(caller.role)
        );
        return Problem(StatusCode::FORBIDDEN, text).into_response();
    }
    request.extensions_mut().insert(caller);
    let changes = !request.method().is_safe();
    let answer = next.run(request).await;
    if changes && answer.status().is_success() {
        shared.settle().await;
    }
    answer
}

fn caller(shared: &Shared, method: &Method, headers: &HeaderMap) -> Result<Caller, Problem> {
    let bearer = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let token = match bearer.and_then(|value| value.strip_prefix("Bearer ")) {
        Some(token) => token,
        None => {
            let token = cookie(headers, &shared.cookie).unwrap_or_default();
            // A browser sends the cookie also when another site's page makes it ask.
            if !token.is_empty() && *method != Method::GET && !is_same_origin(headers) {
                let text = "the request comes from another site's page".to_owned();
                return Err(Problem(StatusCode::FORBIDDEN, text));
            }
            token
        }
    };
    let operator = operator(shared, token)?;
    Ok(Caller { role: operator.role(), name: operator.name, instances: operator.instances })
}

fn operator(shared: &Shared, token: &str) -> Result<Operator, Problem> {
    let own = shared.group.published();
    let known = own.metadata.access().operator(token.trim(), clock::wall_ms());
    known.cloned().ok_or_else(|| {
        let text = match token {
            "" => "sign in first",
            // After a start it applies its log only when it has heard one.
            _ if own.leader.is_none() && own.metadata.access().operators().is_empty() => {
                return Problem::unavailable("this sentinel knows neither operators nor a leader");
            }
            _ => "nobody has this token, or not any more",
        };
        Problem(StatusCode::UNAUTHORIZED, text.to_owned())
    })
}

fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = cookies.flat_map(|value| value.split(';')).filter_map(|c| c.split_once('='));
    pairs.find(|(known, _)| known.trim() == name).map(|(_, value)| value.trim())
}

/// Browsers name the page's origin with each request that changes something.
fn is_same_origin(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let origin = text(header::ORIGIN).and_then(|origin| origin.split_once("://"));
    matches!((origin, text(header::HOST)), (Some((_, origin)), Some(host)) if origin == host)
}

/// Signing in with a token, and out.
pub(super) fn session() -> Router<Arc<Shared>> {
    Router::new().route("/session", post(sign_in).delete(sign_out))
}

#[derive(Deserialize)]
struct SignIn {
    token: String,
}

/// How long a browser keeps the cookie; a token that ends earlier opens nothing with it.
const COOKIE_SECONDS: u32 = 30 * 24 * 3600;

async fn sign_in(
    State(shared): State<Arc<Shared>>,
    headers: HeaderMap,
    // Anybody may send it, in chunks of a byte.
    Body(SignIn { token }): Body<SignIn, 1024>,
) -> Result<Response, Problem> {
    if headers.contains_key(header::ORIGIN) && !is_same_origin(&headers) {
        let text = "the request comes from another site's page".to_owned();
        return Err(Problem(StatusCode::FORBIDDEN, text));
    }
    let operator = operator(&shared, &token)?;
    let answer = json(&json!({ "name": operator.name, "role": role_name(operator.role()) }));
    Ok(with_cookie(&shared, token.trim(), COOKIE_SECONDS, answer))
}

async fn sign_out(State(shared): State<Arc<Shared>>) -> Response {
    with_cookie(&shared, "", 0, StatusCode::NO_CONTENT.into_response())
}

/// The value is known to be an operator's token, or empty.
fn with_cookie(shared: &Shared, value: &str, seconds: u32, mut answer: Response) -> Response {
    let secure = if shared.tls { "; Secure" } else { "" };
    let name = &shared.cookie;
    let cookie =
        format!("{name}={value}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}");
    if let Ok(cookie) = HeaderValue::try_from(cookie) {
        answer.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(header::HeaderName, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.clone(), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn only_the_dashboard_itself_may_use_the_cookie_for_changes() {
        let host = (header::HOST, "db:8443");
        let from = |origin| is_same_origin(&headers(&[host.clone(), (header::ORIGIN, origin)]));
        assert!(from("https://db:8443"));
        for other in ["https://db", "https://db:8443.evil.example", "https://evil", "null", ""] {
            assert!(!from(other), "{other}");
        }
        assert!(!is_same_origin(&headers(&[host])));
    }

    #[test]
    fn the_cookie_is_found_among_others() {
        let headers = headers(&[(header::COOKIE, "a=1; holdfast-0a=t0ken;b=2")]);
        assert_eq!(cookie(&headers, "holdfast-0a"), Some("t0ken"));
        assert_eq!(cookie(&headers, "holdfast"), None);
    }
}
