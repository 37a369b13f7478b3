//! Runs a route's authentication: the client certificate, the password, then the authentication server.

use http::{HeaderMap, HeaderValue, StatusCode, header};

use super::client::Client;
use super::request::Local;
use super::variables::Variables;
use super::{auth, client_certificate, forward_auth};
use crate::table::{BasicAuth, HeaderChanges, Route};

/// Whether [`check`] has anything to do.
pub(super) fn is_needed(route: &Route) -> bool {
    route.auth.is_some() || route.options.forward_auth.is_some() || route.options.client_auth.is_some()
}

/// Returns all changes to the backend's request. `cookies` gets those that an authentication server sets.
pub(super) async fn check(
    client: &Client,
    variables: Variables<'_>,
    cookies: &mut Vec<HeaderValue>,
) -> Result<HeaderChanges, Local> {
    let options = &variables.route.options;
    let mut changes = options.filters.as_ref().map(|filters| filters.request_headers.clone()).unwrap_or_default();
    if let Some(auth) = &options.client_auth {
        client_certificate::check(auth, client, &variables, &mut changes)?;
    }
    let server = options.forward_auth.as_ref();
    // Also if the client passes without the server. The server itself may need such a header, as with `Authorization`.
    let without_forgeries = |mut changes: HeaderChanges| {
        changes.remove.extend(server.iter().flat_map(|auth| &auth.request.identity_headers).cloned());
        Ok(changes)
    };
    if options.satisfy_any && !options.allow.is_empty() && options.admits(variables.origin.address) {
        return without_forgeries(changes);
    }
    let password = match &variables.route.auth {
        Some(basic) => Some(check_password(basic, &variables).await),
        None => None,
    };
    let result = match (password, server) {
        (Some(result), Some(_)) if result.is_ok() == options.satisfy_any => result,
        (_, Some(server)) => forward_auth::check(server, client, &variables, &mut changes, cookies).await,
        (result, None) => result.unwrap_or(Ok(())),
    };
    let Err(mut refusal) = result else {
        return without_forgeries(changes);
    };
    if refusal.status == StatusCode::UNAUTHORIZED {
        if let Some(signin) = server.and_then(|server| server.signin.as_ref()) {
            return Err(Local::redirect(StatusCode::FOUND, variables.header_value(signin)?));
        }
        refusal.header = refusal.header.or_else(|| Some(variables.route.auth.as_ref()?.challenge.clone()));
    }
    Err(refusal)
}

async fn check_password(basic: &BasicAuth, Variables { request, route, .. }: &Variables<'_>) -> Result<(), Local> {
    match auth::check(basic, &route.source, request.headers.get(header::AUTHORIZATION)).await {
        auth::Outcome::Accepted => Ok(()),
        auth::Outcome::Overloaded => Err(Local::unavailable("too many passwords are being checked")),
        auth::Outcome::Rejected => {
            Err(Local::new(StatusCode::UNAUTHORIZED, "a valid user name and password are required"))
        }
    }
}

/// Adds the cookies of an authentication server to a response. As in nginx, errors get them only on request.
pub(super) fn set_cookies(route: &Route, cookies: Vec<HeaderValue>, status: StatusCode, response: &mut HeaderMap) {
    let always = route.options.forward_auth.as_ref().is_some_and(|auth| auth.always_sets_cookie);
    if always || status.as_u16() < 400 {
        for cookie in cookies {
            response.append(header::SET_COOKIE, cookie);
        }
    }
}
