//! Connects the API server to the handlers of the monitoring routes.

use std::sync::{Arc, Weak};

use apiserver_auth::UserInfo;
use extension::{Caller, Error, Request, Response};
use monitor_api::Limits;

use crate::changes::Changes;
use crate::local::LocalServer;

struct Monitor {
    /// `None` with `--disable history`.
    limits: Option<Limits>,
    changes: Option<Arc<Changes>>,
    local: LocalServer,
    /// Weak, because the server owns its handler.
    server: Weak<apiserver::Server>,
}

/// Has `server` serve the monitoring routes.
pub fn start(server: &Arc<apiserver::Server>, local: &LocalServer, changes: Option<Arc<Changes>>) {
    let limits = local.machine.history_limits();
    let monitor = Arc::new(Monitor { limits, changes, local: local.clone(), server: Arc::downgrade(server) });
    server.set_extension(Box::new(move |caller, request| {
        let monitor = Arc::clone(&monitor);
        Box::pin(async move { monitor.route(caller, request).await })
    }));
}

impl Monitor {
    /// Each handler authorizes the caller itself.
    async fn route(&self, caller: Arc<dyn Caller>, request: Request) -> Result<Response, Error> {
        match request.route.as_str() {
            route if monitor_evidence::server::serves(route) => {
                monitor_evidence::server::serve(&*caller, &request).await
            }
            monitor_api::evidence::SERVER_ROUTE => Box::pin(crate::overview::serve(&self.local, &*caller)).await,
            route if monitor_chaos::serves(route) => {
                let server =
                    self.server.upgrade().ok_or_else(|| Error::unavailable("the server is stopping".into()))?;
                let service = server.in_process(UserInfo::new(monitor_chaos::server::USER, &[]));
                Box::pin(monitor_chaos::server::serve(&*caller, &client::in_process(service, "default"), &request))
                    .await
            }
            route if volume_provisioner::routes::serves(route) => {
                let server =
                    self.server.upgrade().ok_or_else(|| Error::unavailable("the server is stopping".into()))?;
                let service = server.in_process(UserInfo::new(volume_provisioner::transfers::USER, &[]));
                Box::pin(volume_provisioner::routes::serve(&*caller, &client::in_process(service, "default"), &request))
                    .await
            }
            _ if self.limits.is_none() => Err(monitor_api::disabled()),
            monitor_api::usage::ROUTE => monitor_usage::server::serve(caller, &request.query).await,
            monitor_api::logs::ROUTE => monitor_logs::serve(caller, &request.query).await,
            route if monitor_changes::serves(route) => {
                let changes = self.changes.as_deref().ok_or_else(monitor_api::disabled)?;
                monitor_changes::serve(changes, &*caller, &request).await
            }
            _ => Err(Error::not_found("404 page not found".to_owned())),
        }
    }
}
