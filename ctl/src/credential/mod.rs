//! Warns when the kubeconfig's client certificate expires, and explains why a server rejects it.
//!
//! The warnings do not count for --warnings-as-errors, so that a script does not begin to fail a month early.

mod plan;

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use base64::Engine as _;
use jiff::Timestamp;
use kube::config::AuthInfo;
use x509_parser::pem::Pem;
use x509_parser::x509::AttributeTypeAndValue;

use self::plan::Certificate;
pub use self::plan::shell_word;
use crate::error::has_reason;
use crate::flags::Args;
use crate::kubeconfig;

const MAX_FILE_BYTES: u64 = 1 << 20;

/// The certificate that this process connects with.
static IN_USE: OnceLock<Certificate> = OnceLock::new();

/// Remembers the certificate for [`hint`], and warns once per process if it expires soon or has expired.
pub(crate) fn check(args: &Args, user: &AuthInfo) {
    let Some(certificate) = read(user, &kubeconfig::paths(args)) else { return };
    let warning = certificate.warning("the kubeconfig's certificate", Timestamp::now());
    if let (Ok(()), Some(warning)) = (IN_USE.set(certificate), warning) {
        eprintln!("Warning: {warning}");
    }
}

/// Warns about the current context of the user's kubeconfig and of `other`, for a command that connects with neither.
/// Files that are missing or invalid are skipped, and no credential plugin runs.
pub fn warn_of_expiry(other: Option<&Path>) {
    let Ok(own) = Args::parse("", &[], Vec::new()) else { return };
    let other = other.filter(|path| is_small_file(path) && !kubeconfig::paths(&own).iter().any(|own| own == path));
    let other = other.and_then(|path| Args::parse("", &[], vec![format!("--kubeconfig={}", path.display())]).ok());
    for warning in [own].iter().chain(&other).filter_map(warning_of_current_context) {
        eprintln!("Warning: {warning}");
    }
}

fn warning_of_current_context(args: &Args) -> Option<String> {
    let (config, paths) = (kubeconfig::load(args).ok()?, kubeconfig::paths(args));
    let context = config.contexts.iter().find(|it| Some(&it.name) == config.current_context.as_ref())?;
    let name = context.context.as_ref()?.user.as_ref()?;
    let user = config.auth_infos.iter().find(|it| it.name == *name)?.auth_info.as_ref()?;
    let subject = format!("the certificate in {}", std::env::join_paths(&paths).ok()?.display());
    read(user, &paths)?.warning(&subject, Timestamp::now())
}

/// What to append to a command's error: a line with a hint if the kubeconfig is its likely cause, or else nothing.
pub fn hint(error: &anyhow::Error) -> String {
    let Some(certificate) = IN_USE.get() else { return String::new() };
    // A registry or a Git server can have an unknown CA too.
    let is_from_transport = error.chain().any(|cause| {
        matches!(cause.downcast_ref(), Some(client::Error::Other(_)))
            || cause.downcast_ref::<kube::Error>().is_some_and(|cause| !matches!(cause, kube::Error::Api(_)))
    });
    let hint = if has_reason(error, "Unauthorized") || client::error::has_code(&**error, 401) {
        certificate.rejected(Timestamp::now())
    } else if is_from_transport && client::error::message(&**error).contains(trust::UNKNOWN_AUTHORITY) {
        Some(certificate.unknown_server())
    } else {
        None
    };
    hint.map(|hint| format!("\nhint: {hint}")).unwrap_or_default()
}

/// A pipe is left alone, because the client must still read it.
fn is_small_file(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.len() <= MAX_FILE_BYTES)
}

/// `None` if the user has no readable certificate. Reporting a broken one is left to the client.
fn read(user: &AuthInfo, kubeconfigs: &[PathBuf]) -> Option<Certificate> {
    let text = match (&user.client_certificate_data, &user.client_certificate) {
        (Some(data), _) => base64::engine::general_purpose::STANDARD.decode(data.trim()).ok()?,
        (None, Some(path)) if is_small_file(Path::new(path)) => std::fs::read(path).ok()?,
        _ => return None,
    };
    let pem = Pem::iter_from_buffer(&text).map_while(Result::ok).find(|pem| pem.label == "CERTIFICATE")?;
    let parsed = pem.parse_x509().ok()?;
    let name = |part: &AttributeTypeAndValue<'_>| Some(util::terminal::escape_line(part.as_str().ok()?).into_owned());
    // This only selects a hint.
    let is_in_data_dir = |path: &Path| {
        path.ends_with("kubeconfig") && util::fs::exists(path.with_file_name("pki/ca.key")).unwrap_or(false)
    };
    Some(Certificate {
        user: parsed.subject().iter_common_name().find_map(name)?,
        groups: parsed.subject().iter_organization().filter_map(name).collect(),
        not_before: Timestamp::from_second(parsed.validity().not_before.timestamp()).ok()?,
        not_after: Timestamp::from_second(parsed.validity().not_after.timestamp()).ok()?,
        is_servers_own: matches!(kubeconfigs, [path] if is_in_data_dir(path)),
    })
}
