//! Records and answers the connections that a reporter accepts: TCP, HTTP/1, the same over TLS, and gRPC.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http::{HeaderMap, Response};
use rustls::ServerConfig;
use rustls_pki_types::PrivatePkcs8KeyDer;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::group::Group;

const TLS_HANDSHAKE: u8 = 0x16;
const MAX_HEADERS: usize = 200;
/// The frame's header, and the tag and length of the service's name.
const GRPC_PREFIX: usize = 7;

/// Its certificate is self-signed, and for no real name.
pub fn acceptor() -> Result<TlsAcceptor> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = rcgen::CertificateParams::new(["reporter.invalid".to_owned()])?.self_signed(&key)?;
    let config = ServerConfig::builder_with_provider(Arc::new(tls_provider::ring()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// `address` is the one at which the container accepted the connection.
pub async fn serve(
    group: &Group,
    tls: &TlsAcceptor,
    container: &str,
    address: &str,
    mut stream: BufReader<TcpStream>,
) -> Result<()> {
    group.note(&format!("{container} accepts on {address}"));
    let start = stream.fill_buf().await?.to_vec();
    match start.as_slice() {
        [] => Ok(()),
        [TLS_HANDSHAKE, ..] => {
            let stream = tls.accept(stream).await?;
            let name = stream.get_ref().1.server_name().unwrap_or("no name");
            group.note(&format!("{container} accepts TLS on {address} for {name}"));
            http(group, container, BufReader::new(stream)).await
        }
        [b'P', b'R', b'I', ..] => grpc(group, container, stream).await,
        _ => http(group, container, stream).await,
    }
}

async fn http(
    group: &Group,
    container: &str,
    mut stream: BufReader<impl AsyncRead + AsyncWrite + Unpin>,
) -> Result<()> {
    let (mut lines, mut head) = ((&mut stream).lines(), Vec::new());
    while let Some(line) = lines.next_line().await?.filter(|line| !line.is_empty() && head.len() < MAX_HEADERS) {
        head.push(line);
    }
    let (request, headers) = head.split_first().context("the request is empty")?;
    let target = request.split(' ').nth(1).unwrap_or_default();
    group.note(&format!("{container} gets {request}"));
    let mut values: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (name, value) in headers.iter().filter_map(|header| header.split_once(':')) {
        values.entry(name.to_lowercase()).or_default().push(value.trim());
        if name.starts_with(char::is_lowercase) {
            group.note(&format!("{container} gets header names in lower case"));
        }
    }
    values.iter().for_each(|(name, values)| group.note(&format!("{container} gets with {target} {name}: {values:?}")));

    let (mut reader, mut writer) = tokio::io::split(stream);
    let respond = async {
        for command in group.trigger(target.split('?').next().unwrap_or_default(), &["respond 200"]).1 {
            if !group.delay(&command).await? {
                group.note(&format!("{container} responds to {target}"));
                writer.write_all(response(&command)?.replace("\\n", "\r\n").as_bytes()).await?;
                writer.flush().await?;
            }
        }
        anyhow::Ok(writer.shutdown().await?)
    };
    let mut sink = tokio::io::sink();
    tokio::select! {
        result = respond => result,
        _hung_up = tokio::io::copy(&mut reader, &mut sink) => Ok(()),
    }
}

fn response(command: &str) -> Result<String> {
    match command.split_once(' ') {
        Some(("send", text)) => Ok(text.to_owned()),
        Some(("respond", rest)) => {
            let (code, header) = rest.split_once(' ').unwrap_or((rest, "Server: reporter"));
            Ok(format!("HTTP/1.1 {code} Status\\n{header}\\nContent-Length: 0\\nConnection: close\\n\\n"))
        }
        _ => bail!("unknown command {command:?}"),
    }
}

async fn grpc(group: &Group, container: &str, stream: BufReader<TcpStream>) -> Result<()> {
    let mut connection = h2::server::handshake(stream).await?;
    let (request, mut responder) = connection.accept().await.context("there is no call")??;
    let call = async {
        let (head, mut body) = request.into_parts();
        let message = body.data().await.transpose()?.unwrap_or_default();
        let service = String::from_utf8_lossy(message.get(GRPC_PREFIX..).unwrap_or_default()).into_owned();
        group.note(&format!("{container} gets gRPC {} for {service:?}", head.uri));
        for command in group.trigger(&format!("grpc {service}"), &["respond 1"]).1 {
            if group.delay(&command).await? {
                continue;
            }
            let (verb, code) = command.split_once(' ').context("the command has no code")?;
            let head = Response::builder().header("content-type", "application/grpc").body(())?;
            let mut response = responder.send_response(head, false)?;
            if verb == "respond" {
                response.send_data(Bytes::from(vec![0, 0, 0, 0, 2, 8, code.parse()?]), false)?;
            }
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", if verb == "respond" { "0" } else { code }.parse()?);
            response.send_trailers(trailers)?;
        }
        std::future::pending::<Result<()>>().await
    };
    // The connection makes progress only while it is polled.
    tokio::select! {
        result = call => result,
        _closed = connection.accept() => Ok(()),
    }
}
