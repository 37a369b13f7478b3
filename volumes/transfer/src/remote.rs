//! Calls the nodes' transfer operations through the API server's proxy.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use extension::Query;
use futures::future::BoxFuture;
use http::{StatusCode, header};
use hyper_util::rt::TokioIo;
use json::Value;
use serde::de::DeserializeOwned;
use views::meta::v1::Status;

use crate::channel::{Channel, PROTOCOL, Progress, Sender, in_thread};
use crate::messages;

const TIMEOUT: Duration = Duration::from_secs(15);

/// Writes a stream's data, and returns the object that is to end it.
pub type Upload = Box<dyn FnOnce(&mut dyn Write) -> Result<Value> + Send>;

/// A client for the transfer operations of all nodes.
pub struct Kubelets(pub kube::Client);

impl Kubelets {
    /// Starts an operation on a node. It needs the right to `create` on `nodes/proxy`.
    pub fn open(&self, node: &str, operation: &str, query: &Query) -> BoxFuture<'static, Result<Call>> {
        let url = |path: &str| format!("/api/v1/nodes/{}/proxy{path}?{query}", util::percent::encode(node));
        let (path, former) = (url(&extension::routes::of_operation(operation)), url(&format!("/transfer/{operation}")));
        let (client, node) = (self.0.clone(), node.to_owned());
        Box::pin(async move {
            let mut response = upgrade(&client, &path).await?;
            // During a rolling upgrade, the node may still run 0.5, which has no `/stream/`.
            if response.status() == StatusCode::NOT_FOUND && path != former {
                response = upgrade(&client, &former).await?;
            }
            let status = response.status();
            if status == StatusCode::SWITCHING_PROTOCOLS {
                return Ok(Call(Channel::new(Box::new(TokioIo::new(hyper::upgrade::on(response).await?)))));
            }
            let body = tokio::time::timeout(TIMEOUT, response.into_body().collect_bytes()).await;
            let body = body.ok().and_then(Result::ok).unwrap_or_default();
            bail!(refusal(&node, status, &body))
        })
    }

    /// Runs an operation on a node, and returns its message.
    pub async fn call<T: DeserializeOwned>(&self, node: &str, operation: &str, query: &Query) -> Result<T> {
        let call = async { messages::parse(self.open(node, operation, query).await?.0.receive(&|_| ()).await?) };
        call.await.with_context(|| format!("node {node}"))
    }
}

async fn upgrade(client: &kube::Client, path: &str) -> Result<http::Response<kube::client::Body>> {
    let request = http::Request::post(path).header(header::CONNECTION, "Upgrade").header(header::UPGRADE, PROTOCOL);
    let sent = tokio::time::timeout(TIMEOUT, client.send(request.body(Vec::new().into())?)).await;
    sent.context("timeout")?.map_err(|error| anyhow!(client::error::message(&error)))
}

/// Explains a response that is no upgrade.
fn refusal(node: &str, status: StatusCode, body: &[u8]) -> String {
    let parsed: Value = json::from_slice(body).unwrap_or_default();
    match (Status::of(&parsed).message(), status) {
        ("", StatusCode::NOT_FOUND) => {
            format!("it runs an older version of cox, which cannot transfer volumes\nhint: upgrade cox on {node}")
        }
        ("", _) => format!("{status}: {:.200}", String::from_utf8_lossy(body).trim()),
        (message, _) => message.to_owned(),
    }
}

/// An operation that is under way. Dropping it cancels it.
pub struct Call(pub Arc<Channel>);

impl Call {
    /// Sends a stream, and returns the node's message.
    pub async fn upload(&self, upload: Upload, progress: Progress<'_>) -> Result<Value> {
        let channel = Arc::clone(&self.0);
        let produced = in_thread(Box::new(move || {
            let mut sender = Sender::new(&channel);
            let trailer = upload(&mut sender)?;
            Ok(sender.finish(trailer)?)
        }));
        let sent = async { anyhow::Ok(self.0.send(&produced.await?).await?) };
        let received = async { anyhow::Ok(self.0.receive(progress).await?) };
        Ok(futures::future::try_join(received, sent).await?.0)
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_agent_is_told_apart_from_a_missing_node() {
        assert!(refusal("a", StatusCode::NOT_FOUND, b"404 page not found\n").ends_with("upgrade cox on a"));
        assert_eq!(refusal("a", StatusCode::NOT_FOUND, br#"{"message":"no such node"}"#), "no such node");
    }
}
