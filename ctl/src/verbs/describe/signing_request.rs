//! Describes a CertificateSigningRequest: its requester and the names that it requests.

use std::net::IpAddr;

use anyhow::{Context as _, anyhow};
use base64::Engine as _;
use json::Value;
use x509_parser::prelude::{FromDer as _, GeneralName, ParsedExtension, X509CertificationRequest, X509Name};

use super::name_of;
use super::parts::inline_labels;
use super::text::{Text, time};
use crate::error::Result;
use crate::verbs::pods::{items, text};

/// Attributes of a subject that can repeat, each with its object identifier.
const SUBJECT_LISTS: [(&str, &str); 7] = [
    ("Organization", "2.5.4.10"),
    ("Organizational Unit", "2.5.4.11"),
    ("Country", "2.5.4.6"),
    ("Locality", "2.5.4.7"),
    ("Province", "2.5.4.8"),
    ("StreetAddress", "2.5.4.9"),
    ("PostalCode", "2.5.4.17"),
];

/// Fails if `spec.request` is not a PEM certificate request.
pub(super) fn describe(out: &mut Text, object: &Value) -> Result<()> {
    let failure = || format!("parse the certificate request of {:?}", name_of(object));
    let pem = base64::engine::general_purpose::STANDARD.decode(text(object, "/spec/request")).with_context(failure)?;
    let (_, pem) = x509_parser::pem::parse_x509_pem(&pem).map_err(|_| anyhow!("not PEM")).with_context(failure)?;
    let parsed = X509CertificationRequest::from_der(&pem.contents).map_err(|_| anyhow!("not PKCS #10"));
    let (_, request) = parsed.with_context(failure)?;
    out.field(0, "Name", name_of(object));
    out.field(0, "Labels", inline_labels(object.pointer("/metadata/labels")));
    out.field(0, "Annotations", inline_labels(object.pointer("/metadata/annotations")));
    out.field(0, "CreationTimestamp", time(object, "/metadata/creationTimestamp"));
    out.field(0, "Requesting User", text(object, "/spec/username"));
    out.field_of(0, "Signer", object, "/spec/signerName");
    if let Some(seconds) = object["spec"]["expirationSeconds"].as_i64() {
        out.field(0, "Requested Duration", api::printer::duration(seconds));
    }
    out.field(0, "Status", status(object));
    subject(out, &request.certification_request_info.subject);
    alternative_names(out, &request);
    Ok(())
}

fn status(object: &Value) -> String {
    let has = |kind: &&str| items(object, "/status/conditions").any(|condition| text(condition, "/type") == *kind);
    let decision = ["Denied", "Approved"].into_iter().find(has).unwrap_or("Pending");
    let failed = if has(&"Failed") { ",Failed" } else { "" };
    let issued = if text(object, "/status/certificate").is_empty() { "" } else { ",Issued" };
    format!("{decision}{failed}{issued}")
}

fn subject(out: &mut Text, name: &X509Name<'_>) {
    let values = |id: &str| -> Vec<String> {
        let matching = name.iter_attributes().filter(|attribute| attribute.attr_type().to_id_string() == id);
        matching.map(|attribute| String::from_utf8_lossy(attribute.attr_value().data).into_owned()).collect()
    };
    out.line(0, "Subject:");
    // As in Go, which the signer uses, the last of several counts.
    out.field(0, "\tCommon Name", values("2.5.4.3").pop().unwrap_or_default());
    out.field(0, "\tSerial Number", values("2.5.4.5").pop().unwrap_or_default());
    for (title, id) in SUBJECT_LISTS {
        list(out, title, &values(id));
    }
}

fn alternative_names(out: &mut Text, request: &X509CertificationRequest<'_>) {
    let (mut hosts, mut emails, mut uris, mut addresses) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for extension in request.requested_extensions().into_iter().flatten() {
        let ParsedExtension::SubjectAlternativeName(names) = extension else { continue };
        for name in &names.general_names {
            match *name {
                GeneralName::DNSName(host) => hosts.push(host.to_owned()),
                GeneralName::RFC822Name(email) => emails.push(email.to_owned()),
                GeneralName::URI(uri) => uris.push(uri.to_owned()),
                GeneralName::IPAddress(bytes) => addresses.extend(address(bytes).map(|ip| ip.to_string())),
                _ => {}
            }
        }
    }
    let lists = [("DNS Names", hosts), ("Email Addresses", emails), ("URIs", uris), ("IP Addresses", addresses)];
    if lists.iter().any(|(_, values)| !values.is_empty()) {
        out.line(0, "Subject Alternative Names:");
    }
    for (title, values) in &lists {
        list(out, title, values);
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok().map(|ip| ip.to_canonical())
}

fn list(out: &mut Text, title: &str, values: &[String]) {
    if !values.is_empty() {
        out.line(0, format!("\t{title}:\t{}", values.join("\n\t\t")));
    }
}
