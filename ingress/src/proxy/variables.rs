//! The values that one request gives to the variables of a [`Template`].

use http::HeaderValue;
use http::request::Parts;

use super::origin::Origin;
use super::request::Local;
use super::target;
use crate::table::{self, PathMatch, Piece, Route, Template, Variable};

/// A request and its route.
#[derive(Clone, Copy)]
pub(super) struct Variables<'a> {
    pub request: &'a Parts,
    pub origin: &'a Origin,
    pub route: &'a Route,
    pub authority: &'a str,
    /// Normalized.
    pub path: &'a str,
}

impl Variables<'_> {
    /// The path and query, with `.` and `..` resolved as for the backend. An authentication server must not be asked
    /// about another path than the one that is served.
    pub fn target(&self) -> String {
        target::without_rewrite(&self.request.uri, self.path).map_or_else(|| self.with_query(self.path()), Into::into)
    }

    fn path(&self) -> String {
        let mut path = String::new();
        table::encode(self.path.as_bytes(), "", &mut path);
        path
    }

    /// Appends the request's query to a URL.
    pub fn with_query(&self, url: String) -> String {
        match self.request.uri.query() {
            Some(query) => format!("{url}{}{query}", if url.contains('?') { '&' } else { '?' }),
            None => url,
        }
    }

    pub fn value(&self, variable: &Variable) -> String {
        let mut text = String::new();
        self.append(variable, &mut text);
        text
    }

    pub fn expand(&self, template: &Template) -> String {
        let mut text = String::new();
        for piece in &template.0 {
            match piece {
                Piece::Text(own) => text.push_str(own),
                Piece::Variable(variable) => self.append(variable, &mut text),
            }
        }
        text
    }

    pub fn header_value(&self, template: &Template) -> Result<HeaderValue, Local> {
        header_value(self.expand(template))
    }

    fn append(&self, variable: &Variable, text: &mut String) {
        let Self { request, origin, authority, .. } = self;
        let query = request.uri.query();
        match variable {
            Variable::Scheme => text.push_str(origin.scheme.as_str()),
            Variable::Host => text.push_str(&target::host(authority).trim_end_matches('.').to_ascii_lowercase()),
            Variable::Authority => text.push_str(authority),
            Variable::PublicAuthority => text.push_str(origin.authority(authority)),
            Variable::Port => text.push_str(&origin.port.to_string()),
            Variable::Target => text.push_str(&self.target()),
            Variable::EscapedTarget => text.push_str(&util::percent::encode(&self.target())),
            Variable::Path => text.push_str(&self.path()),
            Variable::Query => text.extend(query),
            Variable::QueryMark => text.extend(query.map(|_| '?')),
            Variable::Method => text.push_str(request.method.as_str()),
            Variable::ClientAddress => text.push_str(&origin.address.to_string()),
            Variable::Header(name) => text.extend(request.headers.get(name).and_then(|value| value.to_str().ok())),
            Variable::Cookie(name) => text.extend(table::cookie(&request.headers, name)),
            Variable::Parameter(name) => {
                let mut pairs = query.unwrap_or_default().split('&');
                text.extend(pairs.find_map(|pair| pair.strip_prefix(name.as_str())?.strip_prefix('=')));
            }
            Variable::Group(number) => {
                if let PathMatch::Regex(regex) = &self.route.matcher
                    && let Some(groups) = regex.captures(self.path.as_bytes())
                {
                    self.route.append_group(&groups, *number, self.path, Some(request.uri.path()), text);
                }
            }
        }
    }
}

pub(super) fn header_value(text: String) -> Result<HeaderValue, Local> {
    HeaderValue::try_from(text.into_bytes()).map_err(|_| Local::bad_request("the path is invalid"))
}
