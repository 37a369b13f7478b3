//! Turns the files of a checkout into objects: plain manifests, a kustomization or a Helm chart, with SOPS.

mod crds;
mod discovery;
pub mod documents;
mod flux;
mod helm;
pub mod inputs;
mod kustomize;
mod layout;
mod needs;
pub mod secrets;
mod session;
mod sops;
mod templates;
#[cfg(test)]
mod templates_tests;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use json::Value;
use sandbox_spec::Output;

use self::layout::{Layout, Unit};
pub use self::needs::tools;
use self::secrets::Decrypted;
use self::templates::Render;
use crate::error::{Error, Result, some_of};
use crate::job::Job;
use crate::tree::{Tree, below};

/// Of the text of all objects.
const MAX_BYTES: usize = 16 << 20;
const MAX_OBJECTS: usize = 5000;

/// The objects of the spec's path, or `None` if it has no manifests. It changes the checkout.
pub async fn files(job: &Job, tree: &Tree, scratch: &Path) -> Result<Option<Vec<Value>>> {
    let spec = &job.input.spec;
    let mut layout = Layout::of(tree, spec.path.as_deref())?;
    let examples = layout.take_examples();
    if !examples.is_empty() {
        job.note(&format!("skipping examples: {}", some_of(&Vec::from_iter(examples.iter().map(String::as_str)))));
    }
    if !matches!(layout.unit, Some(Unit::Chart(_))) && (spec.values.is_some() || !spec.values_files.is_empty()) {
        return Err(Error::revision(format!("values are set, but there is no Helm chart in {:?}", layout.root)));
    }
    let mut objects = plain(job, tree, &layout).await?;
    if let Some(unit) = &layout.unit {
        remove_bad_links(tree, unit)?;
        objects.extend(Box::pin(of_unit(job, tree, unit, scratch)).await?);
    } else if objects.is_empty() {
        return Ok(None);
    }
    check(job, &objects)?;
    refuse_to_prune_examples(job, tree, &examples, &objects)?;
    Ok(Some(objects))
}

/// Version 0.2 applied example manifests too. Their objects must not be deleted only because they are skipped now.
fn refuse_to_prune_examples(job: &Job, tree: &Tree, examples: &[String], objects: &[Value]) -> Result<()> {
    let live = &job.input.surroundings.unmigrated_objects;
    if live.is_empty() || job.input.spec.prune == Some(false) {
        return Ok(());
    }
    let rendered: BTreeSet<String> = objects.iter().map(documents::title).collect();
    let is_pruned = |title: String| live.contains(&title) && !rendered.contains(&title);
    let has_pruned = |path: &&str| match tree.read(path).map(|content| documents::read(path, &content)) {
        Ok(documents::File::Objects(found)) => found.iter().map(documents::title).any(is_pruned),
        _ => false,
    };
    let files: Vec<&str> = examples.iter().map(String::as_str).filter(has_pruned).collect();
    if files.is_empty() {
        return Ok(());
    }
    Err(Error::revision(format!(
        "the objects of {} are live, but examples beside a chart or kustomization are no longer applied; to keep \
         them, move the files to a directory such as k8s; to delete them, remove the files for one release",
        some_of(&files)
    )))
}

/// The objects of a chart's archive. `tree` has the spec's values files.
pub async fn packaged_chart(job: &Job, tree: &Tree, archive: &Path) -> Result<Vec<Value>> {
    let (inputs, program) = helm::prepare_archive(job, tree, archive)?;
    let objects = Box::pin(with_decryption(job, tree, &inputs, &program)).await?;
    check(job, &objects)?;
    job.note(&format!("rendered {} objects", objects.len()));
    Ok(objects)
}

/// Whether [`files`] would find anything in `directory`, even something broken.
pub fn has_manifests(tree: &Tree, directory: &str) -> bool {
    let Ok(layout) = Layout::of(tree, Some(directory)) else { return true };
    let is_manifest = |path: &String| {
        let file = tree.read(path).map(|content| documents::read(path, &content));
        matches!(file, Ok(documents::File::Objects(_) | documents::File::Broken(_)))
    };
    layout.unit.is_some() || layout.files.iter().any(is_manifest)
}

async fn plain(job: &Job, tree: &Tree, layout: &Layout) -> Result<Vec<Value>> {
    let (mut objects, mut files, mut bytes) = (Vec::new(), Vec::new(), 0);
    let (mut broken, mut directories) = (Vec::new(), BTreeSet::new());
    for path in &layout.files {
        let mut content = match tree.read(path) {
            Ok(content) => content,
            Err(error) => {
                broken.push((path, error));
                continue;
            }
        };
        if secrets::format(path, &content).is_some() {
            if !documents::has_type(&content) {
                job.note(&format!("skipping {path}: it is encrypted, but no manifest"));
                continue;
            }
            content = sops::decrypt(job, path, &content).await?.plain;
        }
        match documents::read(path, &content) {
            documents::File::Other => {}
            documents::File::Unreadable(message) => broken.push((path, Error::revision(message))),
            documents::File::Broken(message) => return Err(Error::revision(message)),
            documents::File::Objects(found) => {
                bytes += content.len();
                if bytes > MAX_BYTES {
                    return Err(Error::revision(format!("the manifests are larger than {} MiB", MAX_BYTES >> 20)));
                }
                job.note(&format!("reading {path}"));
                directories.insert(crate::tree::split(path).0);
                files.extend(found.iter().map(|_| path.as_str()));
                objects.extend(found);
            }
        }
    }
    // Leaving out a damaged manifest would have its objects pruned.
    for (path, error) in broken {
        if layout.expects_manifest(path) || directories.contains(crate::tree::split(path).0) {
            return Err(error);
        }
        job.note(&format!("skipping what is no manifest: {}", error.message));
    }
    without_repeats(job, objects, &files)
}

/// Keeps the last definition of each object, as `kubectl apply` does. `files` has the file of each.
///
/// Different definitions in different directories are usually for different environments, so they are an error.
fn without_repeats(job: &Job, objects: Vec<Value>, files: &[&str]) -> Result<Vec<Value>> {
    let mut replaced = BTreeSet::new();
    for (first, second) in documents::duplicates(&objects) {
        replaced.insert(first);
        if objects[first] == objects[second] {
            continue;
        }
        let (first_file, second_file) = (files[first], files[second]);
        let problem = format!("{} is in {first_file} and again in {second_file}", documents::title(&objects[first]));
        if crate::tree::split(first_file).0 != crate::tree::split(second_file).0 {
            return Err(Error::revision(format!("{problem}; remove one, or choose a directory with --path")));
        }
        job.warn(&format!("{problem}; the later definition counts"));
    }
    let kept = objects.into_iter().enumerate().filter(|(index, _)| !replaced.contains(index));
    Ok(kept.map(|(_, object)| object).collect())
}

/// Helm and Kustomize follow links, so those that lead out must be gone.
fn remove_bad_links(tree: &Tree, unit: &Unit) -> Result<()> {
    let bad: Vec<&String> = tree.bad_links().collect();
    if let Some(link) = bad.iter().find(|link| matches!(unit, Unit::Chart(chart) if below(chart, link).is_some())) {
        tree.resolve(link)?;
    }
    for path in bad.into_iter().map(|link| tree.root.join(link)) {
        std::fs::remove_file(&path).map_err(Error::io("remove", &path))?;
    }
    Ok(())
}

async fn of_unit(job: &Job, tree: &Tree, unit: &Unit, scratch: &Path) -> Result<Vec<Value>> {
    let (inputs, program) = match unit {
        Unit::Chart(directory) => helm::prepare(job, tree, directory, scratch).await?,
        Unit::Kustomization(directory) => kustomize::prepare(job, tree, directory)?,
    };
    with_decryption(job, tree, &inputs, &program).await
}

/// Renders a chart or a kustomization, whose inputs may be encrypted.
///
/// A program can put a decrypted value anywhere, also into its error. So where that may have happened, the render is
/// repeated with placeholders for the values: see [`secrets::find_leak`].
async fn with_decryption(job: &Job, tree: &Tree, inputs: &[String], program: &Program) -> Result<Vec<Value>> {
    let mut decrypted: Vec<(&String, Decrypted)> = Vec::new();
    for path in inputs {
        // The program reports a file that it cannot read.
        let Ok(content) = tree.read(path) else { continue };
        if secrets::format(path, &content).is_some() {
            decrypted.push((path, sops::decrypt(job, path, &content).await?));
        }
    }
    let render = async |with_values: bool| {
        let mut program = program.clone();
        for (path, file) in &decrypted {
            // Resolved again, because a program may have written to the checkout.
            let (path, content) =
                (tree.root.join(tree.resolve(path)?), if with_values { &file.plain } else { &file.masked });
            program.command.replaced.push((path, content.clone()));
        }
        let objects = program.run(job, decrypted.is_empty() || !with_values).await?;
        Ok((objects, program))
    };
    let (objects, program) = match render(true).await {
        Ok(rendered) => rendered,
        Err(error) if decrypted.is_empty() => return Err(error),
        Err(Error { fault, .. }) => {
            render(false).await?;
            let message = "the render fails only with the decrypted values; its error may quote them, and is hidden";
            return Err(Error { fault, ..Error::revision(message) });
        }
    };
    let values: Vec<(&str, &str)> =
        decrypted.iter().flat_map(|(path, file)| file.values.iter().map(|it| (path.as_str(), it.as_str()))).collect();
    if secrets::find_leak(&values, &objects, &[]).is_some() {
        let baseline = render(false).await.map(|(objects, _)| objects).unwrap_or_default();
        if let Some(message) = secrets::find_leak(&values, &objects, &baseline) {
            return Err(Error::revision(message));
        }
    }
    program.warn_of_generated(job, &objects).await;
    Ok(objects)
}

/// A run of helm or kustomize that prints objects.
#[derive(Clone)]
struct Program {
    command: sandbox_spec::Command,
    net: crate::programs::Net,
    /// Such as `helm template chart`.
    title: String,
    /// The checkout, whose path is left out of messages.
    root: PathBuf,
}

impl Program {
    /// Its warnings go to the log only if `is_public`.
    async fn run(&self, job: &Job, is_public: bool) -> Result<Vec<Value>> {
        if self.command.program == "helm" {
            return Box::pin(Render::new(job, self, is_public).objects()).await;
        }
        let command = sandbox_spec::Command { output_bytes: MAX_BYTES, ..self.command.clone() };
        let output = crate::programs::run(job, command, self.net).await?;
        self.log_warnings(job, &output, is_public);
        if output.code != 0 {
            let error = self.error(&output);
            let is_unreachable = error.fault == app::Fault::Environment;
            let refusal = if is_unreachable { kustomize::refusal(job, &error.message).await } else { None };
            // Of a URL that it cannot reach, kustomize may only report that it is no repository either.
            let is_download = is_unreachable || error.message.contains("://");
            return Err(refusal.unwrap_or_else(|| if is_download { job.with_egress_hint(error) } else { error }));
        }
        documents::parse(&format!("the output of {}", self.title), &output.stdout).map_err(Error::revision)
    }

    fn relative(&self, text: &str) -> String {
        text.replace(&format!("{}/", self.root.display()), "")
    }

    fn log_warnings(&self, job: &Job, output: &Output, is_public: bool) {
        if is_public && !output.stderr.is_empty() {
            job.note(&self.relative(&output.stderr));
        }
    }

    fn error(&self, output: &Output) -> Error {
        let message = format!("{}: {}", self.title, self.relative(&crate::programs::complaint(output)));
        if self.net != crate::programs::Net::Off { Error::judged(message) } else { Error::revision(message) }
    }

    /// Warns of the entries of Secrets that a chart generates and does not keep, which differ in a second render.
    async fn warn_of_generated(&self, job: &Job, objects: &[Value]) {
        if !objects.iter().any(secrets::is_secret) {
            return;
        }
        let (again, cause) = if self.command.program == "helm" {
            (Box::pin(Render::new(job, self, false).next_objects(objects)).await, "")
        } else if self.command.helpers.iter().any(|name| name == "helm") {
            (self.run(job, false).await.unwrap_or_default(), ", because `lookup` finds nothing under Kustomize")
        } else {
            return;
        };
        for (secret, keys) in secrets::differences(objects, &again) {
            job.warn(&format!(
                "the chart generates {} of {secret} again in each run{cause}. A database would keep the old value and \
                 refuse the new one: set it in the values, or use an existing Secret",
                some_of(&keys)
            ));
        }
    }
}

/// Checks all objects of a render together.
fn check(job: &Job, objects: &[Value]) -> Result<()> {
    let cluster = &job.input.cluster;
    if objects.len() > MAX_OBJECTS {
        return Err(Error::revision(format!("the render has more than {MAX_OBJECTS} objects")));
    }
    if let Some(advice) = flux::advice(objects, cluster).or_else(|| flux::argo_advice(objects, cluster)) {
        return Err(Error::revision(advice));
    }
    match objects.iter().find(|object| secrets::has_ciphertext(object)) {
        Some(object) => Err(Error::revision(format!(
            "{} still has a value that SOPS encrypted; only whole files of the repository are decrypted",
            documents::title(object)
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::tree::fixture;

    fn pod(name: &str) -> String {
        format!("apiVersion: v1\nkind: Pod\nmetadata:\n  name: {name}\n")
    }

    /// The objects' names, or the error.
    async fn rendered(path: Option<&str>, entries: &[(&str, &str)]) -> String {
        let (directory, tree) = fixture(entries);
        let job = Job::for_test(app::Spec { path: path.map(str::to_owned), ..app::Spec::default() });
        match files(&job, &tree, directory.path()).await {
            Ok(None) => "nothing".to_owned(),
            Ok(Some(objects)) => objects.iter().map(documents::title).collect::<Vec<_>>().join(", "),
            Err(error) => error.message,
        }
    }

    #[tokio::test]
    async fn files_that_are_no_manifests_are_left_out() {
        let (a, b, hidden) = (pod("a"), pod("b"), pod("hidden"));
        let mut entries = vec![
            ("compose.yaml", "services: {web: {build: .}}\nx: !reset ["),
            ("package.json", r#"{"name": "shop", "kind": "module"}"#),
            ("tsconfig.json", "// comment\n{}"),
            ("skaffold.yaml", "apiVersion: skaffold/v4beta11\nkind: Config"),
            ("cluster.yaml", "apiVersion: kind.x-k8s.io/v1alpha4\nkind: Cluster"),
            ("grafana/sources.yaml", "apiVersion: 1\ndatasources: []"),
            ("config/database.yml", "a: <%= b ? c : d %>: ["),
            ("k8s/empty.yaml", "# nothing\n"),
            (".github/pod.yaml", &hidden),
            ("node_modules/x/pod.yaml", &hidden),
        ];
        assert_eq!(rendered(None, &entries).await, "nothing");
        entries.extend([("k8s/a.YML", a.as_str()), ("k8s/more/b.yaml", &b), ("k8s/link.yaml", "-> a.YML")]);
        assert_eq!(rendered(None, &entries).await, "Pod a, Pod b");
        assert_eq!(rendered(Some("k8s/more"), &entries).await, "Pod b");
        assert_eq!(rendered(Some(".github"), &entries).await, "Pod hidden");
    }

    #[tokio::test]
    async fn one_broken_manifest_fails_the_render() {
        let (good, second) = (pod("a"), format!("{}---\nmetadata: {{name: c}}\n", pod("b")));
        let other = format!("{good}spec: {{}}\n");
        let encrypted = format!("{}data: {{a: 'ENC[AES256_GCM,data:x]'}}\n", pod("b"));
        let with_key = format!("{encrypted}sops:\n  mac: x\n");
        for (path, content, expected) in [
            (
                "x/b.yaml",
                "apiVersion: v1\nkind: Pod\nmetadata: [\n",
                "x/b.yaml: error converting YAML to JSON: yaml: line",
            ),
            ("x/b.json", r#"{"apiVersion": "v1", "kind": "#, "x/b.json"),
            ("app/b.yaml", "a: b: c", "app/b.yaml"),
            ("app/b.yaml", "just some text", "app/b.yaml"),
            ("k8s/b.yaml", "a: b: c", "k8s/b.yaml"),
            ("b.yaml", "a: b: c", "b.yaml"),
            ("x/b.yaml", &second, "x/b.yaml, document at line 5"),
            ("x/b.yaml", "kind: Pod\nmetadata: {name: b}", "apiVersion not set"),
            ("x/b.yaml", "apiVersion: v1\nkind: Pod", "has no metadata.name"),
            ("x/b.yaml", &other, "Pod a is in app/a.yaml and again in x/b.yaml"),
            ("app/b.yaml", "-> /etc/hostname", "leads out"),
            ("x/b.yaml", &encrypted, "Pod b still has a value that SOPS encrypted"),
            ("x/b.yaml", &with_key, "x/b.yaml is encrypted with SOPS, but the App has no key"),
        ] {
            let message = rendered(None, &[("app/a.yaml", &good), (path, content)]).await;
            assert!(message.contains(expected), "{content}: {message}");
        }
    }

    #[tokio::test]
    async fn an_object_may_be_repeated_as_kubectl_allows() {
        let (first, later) = (pod("a"), format!("{}spec: {{}}\n", pod("a")));
        let (directory, tree) = fixture(&[("k8s/1.yaml", &first), ("k8s/2.yaml", &later), ("more/3.yaml", &later)]);
        let objects = files(&Job::for_test(app::Spec::default()), &tree, directory.path()).await.unwrap().unwrap();
        assert!(matches!(&objects[..], [only] if only["spec"].is_object()), "{objects:?}");
    }

    #[test]
    fn a_comment_may_have_another_encoding_but_a_value_may_not() {
        let parse = |rest: &[u8]| documents::parse("a.yaml", &[pod("a").as_bytes(), rest].concat());
        assert_eq!(parse(b"# a\xf1o\n").unwrap().len(), 1);
        assert!(parse(b"spec: a\xf1o\n").unwrap_err().contains("invalid UTF-8"));
    }

    #[test]
    fn only_a_chart_or_kustomization_has_examples() {
        let manifests = [("docs/examples/a.yaml", ""), ("k8s/b.yaml", "")];
        let examples = |unit: &str| {
            let (_directory, tree) = fixture(&[&manifests[..], &[(unit, "")]].concat());
            Layout::of(&tree, None).unwrap().take_examples()
        };
        assert_eq!(examples("chart/Chart.yaml"), ["docs/examples/a.yaml"]);
        assert!(examples("README").is_empty());
    }

    #[test]
    fn the_live_objects_of_examples_are_not_pruned_unasked() {
        let (_directory, tree) = fixture(&[("examples/db.yaml", &pod("db")), ("examples/other.yaml", &pod("other"))]);
        let examples = ["examples/db.yaml".to_owned(), "examples/other.yaml".to_owned()];
        let moved = documents::parse("k8s/db.yaml", pod("db").as_bytes()).unwrap();
        let mut job = Job::for_test(app::Spec::default());
        assert!(refuse_to_prune_examples(&job, &tree, &examples, &[]).is_ok());
        job.input.surroundings.unmigrated_objects = vec!["Pod db".to_owned(), "Pod removed".to_owned()];
        let message = refuse_to_prune_examples(&job, &tree, &examples, &[]).unwrap_err().message;
        assert!(message.starts_with("the objects of examples/db.yaml are live"), "{message}");
        assert!(refuse_to_prune_examples(&job, &tree, &examples, &moved).is_ok());
    }

    #[tokio::test]
    async fn overlays_are_not_deployed_together() {
        let entries = [("base/kustomization.yaml", ""), ("prod/kustomization.yml", ""), ("chart/Chart.yaml", "")];
        assert!(rendered(None, &entries).await.contains("base, chart, prod; choose one with --path"));
    }
}
