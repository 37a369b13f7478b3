//! Recognizes the paths that cert-manager adds for its HTTP-01 solver.
//!
//! A CA cannot log in, so such a path is exempt from restrictions that are meant for an app. The backend is part of the
//! test, so that the exemption never leads to the app.

use super::model::{Path, Port, Spec, Target};

const SERVICE_PREFIX: &str = "cm-acme-http-solver-";
const PORT: Port = Port::Number(8089);

/// Whether a path is that of one token, and leads to a solver's Service.
pub(super) fn is_solver(rule: &Path) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let token = rule.path.strip_prefix(acme::CHALLENGE_PATH);
    token.is_some_and(|token| !token.is_empty() && token.bytes().all(is_allowed))
        && matches!(&rule.target, Target::Service { name, port } if name.starts_with(SERVICE_PREFIX) && *port == PORT)
}

/// Whether an Ingress serves only solvers, so that its annotations are meant for them.
pub(super) fn has_only_solvers(spec: &Spec) -> bool {
    let mut paths = spec.rules.iter().flat_map(|rule| &rule.paths).peekable();
    spec.default_backend.is_none() && paths.peek().is_some() && paths.all(is_solver)
}
