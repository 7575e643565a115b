//! The query of a request.

use super::answer::Problem;
use std::borrow::Cow;

/// A text in the query, decoded.
pub(super) fn parameter<'a>(query: Option<&'a str>, name: &str) -> Option<Cow<'a, str>> {
    let pairs = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
    pairs.filter(|(known, _)| known == name).map(|(_, value)| value).last()
}

/// A number in the query.
pub(super) fn number(query: Option<&str>, name: &str) -> Result<Option<u64>, Problem> {
    let wrong = |_| Problem::bad(format!("{name} must be a number"));
    parameter(query, name).map(|value| value.parse().map_err(wrong)).transpose()
}

/// `?force=1`: the operator has read the warning that came with status 428.
pub(super) fn is_forced(query: Option<&str>) -> Result<bool, Problem> {
    Ok(number(query, "force")? == Some(1))
}
