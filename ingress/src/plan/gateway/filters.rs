//! Turns the filters and timeouts of a route's rule into options of the table.

use std::time::Duration;

use http::{HeaderName, HeaderValue, StatusCode};
use views::List;
use views::gateway::{
    self, Filter, FilterType, HeaderModifier, Mirror, PathModifier, PathModifierType, Redirect, Timeouts,
};

use super::object::port;
use crate::table::{Cors, CorsDialect, Filters, HeaderChanges, Options, PathRewrite, UrlRedirect};

/// Stands for a timeout of zero, which turns it off.
const NO_TIMEOUT: Duration = Duration::from_secs(365 * 86_400);
/// The default `maxAge` of a CORS filter, in seconds.
const CORS_MAX_AGE: u32 = 5;

/// Adds filters to `options`, except for mirrors.
///
/// Fails if a filter cannot be applied. It might restrict access, so the requests must not be served without it.
pub(super) fn apply<'a>(filters: List<'a, Filter<'a>>, options: &mut Options) -> Result<(), String> {
    let mut all: Filters = options.filters.take().map(|filters| *filters).unwrap_or_default();
    for filter in filters {
        match FilterType::parse(filter.type_()) {
            Some(FilterType::RequestHeaderModifier) => {
                headers(filter.request_header_modifier(), &mut all.request_headers, Some(&mut options.upstream_host))?;
            }
            Some(FilterType::ResponseHeaderModifier) => {
                headers(filter.response_header_modifier(), &mut all.response_headers, None)?
            }
            Some(FilterType::RequestRedirect) => all.redirect = Some(redirect(filter.request_redirect())?),
            Some(FilterType::UrlRewrite) => {
                let rewrite = filter.url_rewrite();
                let host = rewrite.hostname().map(value).transpose()?;
                options.upstream_host = host.or(options.upstream_host.take());
                all.path = path(rewrite.path())?.or(all.path.take());
            }
            Some(FilterType::Cors) => all.cors = Some(cors(filter.cors())?),
            Some(FilterType::RequestMirror) => {}
            None => return Err(format!("filter {} is not supported", filter.type_())),
        }
    }
    options.filters = all.boxed();
    Ok(())
}

/// Limits the whole exchange with the backend to the shorter of a rule's timeouts.
pub(super) fn timeouts(spec: Timeouts<'_>, options: &mut Options) -> Result<(), String> {
    let mut shortest: Option<Duration> = None;
    for written in [spec.request(), spec.backend_request()].into_iter().flatten() {
        let nanos = util::duration::parse(written).ok().and_then(|nanos| u64::try_from(nanos).ok());
        let timeout = Duration::from_nanos(nanos.ok_or_else(|| format!("timeout {written} is not a duration"))?);
        let timeout = if timeout.is_zero() { NO_TIMEOUT } else { timeout.min(NO_TIMEOUT) };
        shortest = Some(shortest.map_or(timeout, |other| other.min(timeout)));
    }
    if let Some(timeout) = shortest {
        let timeouts = &mut options.timeouts;
        (timeouts.read, timeouts.send) = (timeouts.read.max(timeout), timeouts.send.max(timeout));
        if timeout < NO_TIMEOUT {
            options.filters.get_or_insert_default().timeout = Some(timeout);
        }
    }
    Ok(())
}

/// The specs of the mirrors among some filters.
pub(super) fn mirrors<'a>(filters: List<'a, Filter<'a>>) -> impl Iterator<Item = Mirror<'a>> {
    filters.iter().filter(|filter| filter.type_() == FilterType::RequestMirror.as_str()).map(Filter::request_mirror)
}

/// The share of the requests that a mirror gets, from 0 to 1.
pub(super) fn mirrored_share(spec: Mirror<'_>) -> f64 {
    let fraction = spec.fraction();
    let numerator = spec.percent().or(fraction.numerator()).unwrap_or(100.0);
    numerator / fraction.denominator().unwrap_or(100.0).max(1.0)
}

fn value(text: &str) -> Result<HeaderValue, String> {
    HeaderValue::from_bytes(text.as_bytes()).map_err(|_| format!("{text} is not a valid header value"))
}

fn name(text: &str) -> Result<HeaderName, String> {
    let name = HeaderName::from_bytes(text.as_bytes()).ok().filter(HeaderChanges::may_change);
    name.ok_or_else(|| format!("header {text} cannot be changed"))
}

/// Adds a header modifier to the earlier ones. For a request, setting `Host` changes `host`.
fn headers(
    spec: HeaderModifier<'_>,
    changes: &mut HeaderChanges,
    mut host: Option<&mut Option<HeaderValue>>,
) -> Result<(), String> {
    let forget = |changes: &mut HeaderChanges, name: &HeaderName| {
        changes.set.retain(|(other, _)| other != name);
        changes.add.retain(|(other, _)| other != name);
    };
    for removed in spec.remove() {
        let name = name(removed)?;
        forget(changes, &name);
        changes.remove.push(name);
    }
    for header in spec.set() {
        let (written, value) = (header.name(), value(header.value())?);
        if let Some(host) = host.as_deref_mut().filter(|_| written.eq_ignore_ascii_case("host")) {
            *host = Some(value);
            continue;
        }
        let name = name(written)?;
        forget(changes, &name);
        changes.set.push((name, value));
    }
    for header in spec.add_() {
        changes.add.push((name(header.name())?, value(header.value())?));
    }
    Ok(())
}

fn redirect(spec: Redirect<'_>) -> Result<UrlRedirect, String> {
    let code = spec.status_code().and_then(|code| code.try_into().ok()).unwrap_or(302);
    let status = StatusCode::from_u16(code).ok().filter(StatusCode::is_redirection);
    Ok(UrlRedirect {
        status: status.ok_or_else(|| format!("status {code} is not a redirect"))?,
        scheme: spec.scheme().map(str::to_owned),
        host: spec.hostname().map(str::to_owned),
        port: port(spec.port()),
        path: path(spec.path())?,
    })
}

fn path(spec: PathModifier<'_>) -> Result<Option<PathRewrite>, String> {
    let checked = |path: &str| {
        let is_valid = path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte));
        is_valid.then(|| path.to_owned()).ok_or_else(|| format!("{path} is not a valid URL path"))
    };
    let Some(written) = spec.type_() else { return Ok(None) };
    match PathModifierType::parse(written) {
        Some(PathModifierType::ReplaceFullPath) => Ok(Some(PathRewrite::Full(checked(spec.replace_full_path())?))),
        Some(PathModifierType::ReplacePrefixMatch) => {
            Ok(Some(PathRewrite::Prefix(checked(spec.replace_prefix_match())?)))
        }
        None => Err(format!("the path modifier {written} is not supported")),
    }
}

/// A header value that lists `items`, unless there are none.
fn joined<'a>(items: List<'a, &'a str>) -> Result<Option<HeaderValue>, String> {
    let text = items.iter().collect::<Vec<&str>>().join(", ");
    (!text.is_empty()).then(|| value(&text)).transpose()
}

fn cors(spec: gateway::Cors<'_>) -> Result<Cors, String> {
    Ok(Cors {
        dialect: CorsDialect::Gateway,
        origins: spec.allow_origins().iter().map(str::to_owned).collect(),
        credentials: spec.allow_credentials(),
        methods: joined(spec.allow_methods())?,
        headers: joined(spec.allow_headers())?,
        expose: joined(spec.expose_headers())?,
        max_age: spec.max_age().and_then(|age| age.try_into().ok()).unwrap_or(CORS_MAX_AGE),
    })
}
