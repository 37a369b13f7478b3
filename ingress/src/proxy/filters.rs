//! Applies a route's [`Filters`] to a request and its response.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use http::{HeaderMap, HeaderValue, StatusCode, header};

use super::request::Local;
use super::target;
use super::variables::{Variables, header_value};
use crate::table::{Backend, Endpoint, Filters, Replacement};

/// Fails with the response if the filters make one: for a CORS preflight request, or a redirect.
pub(super) fn respond(filters: &Filters, variables: &Variables<'_>) -> Result<(), Local> {
    let Variables { request, origin, route, authority, path } = *variables;
    if filters.cors.as_ref().is_some_and(|cors| cors.is_preflight(&request.method, &request.headers)) {
        return Err(Local::new(StatusCode::NO_CONTENT, "a CORS preflight request"));
    }
    if let Some(redirect) = &filters.location {
        let location = variables.expand(&redirect.location);
        let location = if redirect.keeps_query { variables.with_query(location) } else { location };
        return Err(Local::redirect(redirect.status, header_value(location)?));
    }
    let Some(redirect) = &filters.redirect else {
        return Ok(());
    };
    let mut target = variables.target();
    if let Some(rewrite) = &redirect.path {
        target = rewrite.apply(&target, path, &route.path);
    }
    let start = redirect.origin(origin.scheme.as_str(), target::host(origin.authority(authority)), origin.port);
    Err(Local::redirect(redirect.status, header_value(start + &target)?))
}

/// The endpoint for the request's hash key. Only the keys of an endpoint that comes or goes move to another.
pub(super) fn hashed_endpoint(
    filters: &Filters,
    variables: &Variables<'_>,
    backend: &Backend,
) -> Option<Arc<Endpoint>> {
    let (key, hasher) = (variables.expand(filters.hash_key.as_ref()?), BuildHasherDefault::<DefaultHasher>::default());
    let key = hasher.hash_one(key);
    backend.endpoints.load().iter().max_by_key(|endpoint| hasher.hash_one((key, &endpoint.id))).cloned()
}

/// Changes the URLs, paths and domains in a backend's response.
pub(super) fn rewrite_response(filters: &Filters, variables: &Variables<'_>, response: &mut HeaderMap) {
    let with_new_start = |change: &Replacement, text: &str| {
        text.strip_prefix(&variables.expand(&change.from)).map(|rest| variables.expand(&change.to) + rest)
    };
    if let Some(change) = &filters.location_change {
        edit(response, header::LOCATION, &|location| with_new_start(change, location));
    }
    if filters.cookie_path.is_none() && filters.cookie_domain.is_none() {
        return;
    }
    let attribute = |text: &str| {
        let (name, value) = text.split_once('=')?;
        let new = match (name.trim().to_ascii_lowercase().as_str(), &filters.cookie_path, &filters.cookie_domain) {
            ("path", Some(change), _) => with_new_start(change, value)?,
            ("domain", _, Some(Replacement { from, to })) => {
                let is_same =
                    value.trim_start_matches('.').eq_ignore_ascii_case(variables.expand(from).trim_start_matches('.'));
                is_same.then(|| variables.expand(to))?
            }
            _ => return None,
        };
        Some(format!("{name}={new}"))
    };
    edit(response, header::SET_COOKIE, &|cookie| {
        let (pair, attributes) = cookie.split_once(';')?;
        let new = attributes.split(';').map(|text| attribute(text).unwrap_or_else(|| text.to_owned()));
        Some(format!("{pair};{}", new.collect::<Vec<String>>().join(";")))
    });
}

/// Replaces each value of a header for which `change` has a new one.
fn edit(headers: &mut HeaderMap, name: header::HeaderName, change: &dyn Fn(&str) -> Option<String>) {
    for (_, value) in headers.iter_mut().filter(|(own, _)| **own == name) {
        if let Some(new) =
            value.to_str().ok().and_then(change).and_then(|new| HeaderValue::try_from(new.into_bytes()).ok())
        {
            *value = new;
        }
    }
}

/// Changes the headers of a response, whether the backend or the proxy made it.
pub(super) fn finish(filters: &Filters, request: &HeaderMap, response: &mut HeaderMap) {
    if let Some(cors) = &filters.cors {
        cors.apply(request, response);
    }
    filters.response_headers.apply(response);
}
