//! `cluster-info dump`: writes the nodes, workloads, events and container logs for diagnosis.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::{Context as _, bail};
use http_body_util::BodyExt as _;
use json::Value;
use views::ObjectList;
use views::core::v1::Pod;

use super::pods::pods_path;
use crate::error::Result;
use crate::flags::Args;
use crate::output::{self, Form, Output};
use crate::session::{Query, Session};

pub(super) const FLAGS: &str = "
      --output-directory=     Write files into this directory instead of standard output
      --namespaces=,          Namespaces to dump (default: kube-system and the current one)
  -A, --all-namespaces        Dump all namespaces
      --pod-running-timeout=  How long to wait for a running Pod
";

/// The API root, resource and file name of what is dumped from each namespace, before its Pods.
const RESOURCES: [(&str, &str, &str); 6] = [
    ("/api/v1", "events", "events"),
    ("/api/v1", "replicationcontrollers", "replication-controllers"),
    ("/api/v1", "services", "services"),
    ("/apis/apps/v1", "daemonsets", "daemonsets"),
    ("/apis/apps/v1", "deployments", "deployments"),
    ("/apis/apps/v1", "replicasets", "replicasets"),
];

struct Dump<'a> {
    session: Session,
    args: &'a Args,
    form: Form,
    directory: Option<&'a Path>,
    has_printed: bool,
}

/// A list that cannot be read fails the command, but the others are still dumped.
pub(super) async fn run(args: &Args) -> Result<()> {
    let form = match Output::of(args)? {
        Output::Objects(form) => form,
        Output::Table { wide: false } => Form::Json,
        Output::Table { wide: true } => bail!("cluster-info dump does not support -o wide"),
    };
    let directory = args.get("output-directory").filter(|directory| !matches!(*directory, "" | "-")).map(Path::new);
    let mut dump = Dump { session: Session::open(args).await?, args, form, directory, has_printed: false };
    let namespaces = namespaces(&dump.session, args).await?;
    dump.list("/api/v1/nodes", "nodes").await?;
    for namespace in namespaces {
        for (root, resource, file) in RESOURCES {
            dump.list(&format!("{root}/namespaces/{namespace}/{resource}"), &format!("{namespace}/{file}")).await?;
        }
        let pods = dump.list(&pods_path(&namespace), &format!("{namespace}/pods")).await?;
        for pod in ObjectList::of(&pods).items() {
            dump.logs(&namespace, Pod::of(pod.json())).await?;
        }
    }
    directory.map_or(Ok(()), |directory| output::line(format!("Cluster info dumped to {}", directory.display())))
}

async fn namespaces(session: &Session, args: &Args) -> Result<Vec<String>> {
    let mut names = args.all("namespaces").to_vec();
    if args.on("all-namespaces") {
        let list = session.list("/api/v1/namespaces", &Query::new()).await?;
        names = ObjectList::of(&list).items().iter().map(|namespace| namespace.metadata().name().to_owned()).collect();
    } else if names.is_empty() {
        names = vec!["kube-system".to_owned(), session.namespace.clone()];
        names.dedup();
    }
    names.iter().try_for_each(|name| crate::target::check_name(name))?;
    Ok(names)
}

/// Creates a file and its missing directories for the owner only, since logs may contain secrets.
fn create_private(path: &Path) -> std::io::Result<File> {
    if let Some(parent) = path.parent() {
        util::fs::create_dir_all_with_mode(parent, 0o700)?;
    }
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

impl Dump<'_> {
    fn open(&self, name: &str) -> Result<Box<dyn Write>> {
        let Some(directory) = self.directory else { return Ok(Box::new(std::io::stdout())) };
        let path = directory.join(name);
        Ok(Box::new(create_private(&path).with_context(|| format!("create {}", path.display()))?))
    }

    /// Dumps one list and returns it, or null if the server refused it.
    async fn list(&mut self, path: &str, file: &str) -> Result<Value> {
        let mut list = match self.session.list(path, &Query::new()).await {
            Err(error) if error.is::<crate::error::ApiError>() => {
                self.args.failures.add(error);
                return Ok(Value::Null);
            }
            list => list?,
        };
        if matches!(self.form, Form::Name) {
            // A name includes the kind, which only the list states.
            let kind = views::Object::of(&list).kind().trim_end_matches("List").to_owned();
            let version = Value::from(views::Object::of(&list).api_version());
            for item in list["items"].as_array_mut().into_iter().flatten().filter(|item| item.is_object()) {
                (item["apiVersion"], item["kind"]) = (version.clone(), kind.as_str().into());
            }
        }
        let (extension, separator) = match self.form {
            Form::Json => ("json", ""),
            Form::Yaml => ("yaml", if self.has_printed && self.directory.is_none() { "---\n" } else { "" }),
            _ => ("txt", ""),
        };
        self.has_printed = true;
        write!(self.open(&format!("{file}.{extension}"))?, "{separator}{}", self.form.text(&list, self.args)?)?;
        Ok(list)
    }

    async fn logs(&self, namespace: &str, pod: Pod<'_>) -> Result<()> {
        let name = pod.metadata().name();
        crate::target::check_name(name)?;
        let mut out = self.open(&format!("{namespace}/{name}/logs.txt"))?;
        for container in pod.spec().init_containers().iter().chain(pod.spec().containers().iter()) {
            let container = container.name();
            writeln!(out, "==== START logs for container {container} of pod {namespace}/{name} ====")?;
            let uri = Query::new().with("container", container).on(&format!("{}/{name}/log", pods_path(namespace)));
            if let Err(error) = self.copy(&uri, &mut out).await {
                writeln!(out, "Request log error: {error:#}")?;
            }
            writeln!(out, "==== END logs for container {container} of pod {namespace}/{name} ====")?;
        }
        Ok(())
    }

    async fn copy(&self, uri: &str, out: &mut dyn Write) -> Result<()> {
        let mut body = self.session.send(http::Method::GET, uri, "*/*", None).await?.into_body();
        while let Some(frame) = body.frame().await {
            out.write_all(&frame.context("read the log")?.into_data().unwrap_or_default())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn only_the_owner_can_read_a_dump() {
        let directory = tempfile::tempdir().unwrap();
        create_private(&directory.path().join("dump/web/logs.txt")).unwrap();
        for name in ["dump", "dump/web", "dump/web/logs.txt"] {
            let mode = directory.path().join(name).metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o077, 0, "{name}");
        }
    }
}
