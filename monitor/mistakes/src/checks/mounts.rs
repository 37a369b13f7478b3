//! Mounts that hide, misplace or lock the files that a container needs.

use semantics::compose::NODE_MOUNTS;
use views::core::v1::{Container, Volume, VolumeMount};

use super::variables::LOGIN_FAILURES;
use crate::Effect;
use crate::extract::data::{Files, pem_flaw};
use crate::extract::environment::{CommandLine, Environment};
use crate::extract::workloads::Workload;
use crate::extract::{has_any, mentions};
use crate::scope::{MAX_ITEMS, Scope, checks};
use crate::similar::{is_typo, listed, nearest};

checks! {
    SUB_PATH = "subpath-not-a-key", UnresolvedReference, WrongInput;
    SUB_PATH_VARIABLE = "subpath-not-expanded", WrongValue, WrongInput;
    FILE_AS_DIRECTORY = "file-mounted-as-directory", WrongValue, WrongInput;
    FILE_MISSING = "file-not-in-volume", UnresolvedReference, WrongInput;
    HIDES = "mount-hides-directory", Conflict, WrongInput;
    WEB_ROOT = "web-root-without-index", Conflict, WrongInput;
    NOT_EXECUTABLE = "script-not-executable", MissingRight, NotStarted;
    CRLF = "script-with-crlf", WrongValue, WrongInput;
    UNREADABLE = "file-not-readable", MissingRight, WrongInput;
    NOT_WRITABLE = "volume-not-writable", MissingRight, WrongInput;
    NOT_MOUNTED = "volume-not-mounted", UnresolvedReference, WrongInput;
    NOT_SHARED = "init-container-lacks-volume", UnresolvedReference, WrongInput;
    NEWLINE = "value-ends-in-newline", WrongValue, WrongInput;
    PEM = "pem-malformed", WrongValue, WrongInput;
    NESTED = "mount-inside-read-only-volume", Conflict, NotStarted;
}

const MAX_MOUNTS: usize = 64;
const MAX_FILES: usize = 32;
const SYSTEM_DIRECTORIES: [&str; 8] = ["", "/etc", "/usr", "/bin", "/sbin", "/lib", "/usr/bin", "/usr/lib"];
/// Where images usually keep their program or its settings.
const APP_DIRECTORIES: [&str; 12] = [
    "/app",
    "/usr/src/app",
    "/opt/app",
    "/code",
    "/src",
    "/srv",
    "/opt",
    "/var/www",
    "/var/www/html",
    "/etc/nginx",
    "/usr/local/bin",
    "/usr/local/tomcat/webapps",
];
const WEB_ROOTS: [&str; 3] = ["/usr/share/nginx/html", "/usr/local/apache2/htdocs", "/www"];

struct Mount<'a> {
    workload: Workload<'a>,
    container: Container<'a>,
    entry: VolumeMount<'a>,
    volume: Volume<'a>,
    /// The mount path without a final slash.
    path: &'a str,
}

impl Mount<'_> {
    fn is_whole(&self) -> bool {
        self.entry.sub_path().is_empty() && self.entry.sub_path_expr().is_empty()
    }

    /// The path within the volume of a path in the container, unless a deeper mount covers it.
    fn inner<'p>(&'p self, path: &'p str) -> Option<&'p str> {
        let covers = |other: VolumeMount<'_>| {
            other.mount_path().len() > self.path.len() + 1 && is_within(path, other.mount_path())
        };
        let inner = match self.is_whole() {
            true => path.strip_prefix(self.path)?.strip_prefix('/'),
            false => (path == self.path).then_some(self.entry.sub_path()),
        };
        inner.filter(|inner| !inner.is_empty() && !self.container.volume_mounts().iter().take(MAX_MOUNTS).any(covers))
    }
}

pub(super) fn is_within(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory.trim_end_matches('/')).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub fn container<'a>(scope: &Scope<'a>, workload: Workload<'a>, container: Container<'a>, env: &Environment<'a>) {
    let line = CommandLine::main(container);
    let values = env.effective().filter(|variable| !variable.is_secret()).map(|variable| variable.value.as_ref());
    let texts = line.words.iter().map(|word| word.text).chain(values);
    let words = texts.flat_map(|text| text.split([' ', '\n', '=', ';', ',', '"', '\'', ':']));
    let is_plain = |word: &&str| word.starts_with('/') && !word.contains(['$', '*', '{', '(', ')', '`', '%', '\\']);
    let paths: Vec<&str> = words.filter(is_plain).take(MAX_ITEMS).collect();
    for entry in container.volume_mounts().iter().take(MAX_MOUNTS).filter(|it| !is_for_node(*it)) {
        // A StatefulSet's claim templates are volumes that the Pod template does not list.
        let volume = workload.volume(entry.name()).unwrap_or(Volume::of(&json::Value::Null));
        let mount = Mount { workload, container, entry, volume, path: entry.mount_path().trim_end_matches('/') };
        if entry.sub_path().contains("$(") {
            let text = format!("variables are not expanded in the subPath {}", entry.sub_path());
            scope.report(SUB_PATH_VARIABLE, entry.json(), text, "rename the field to subPathExpr").field("subPath");
        }
        let files = Files::of(scope, volume);
        if let Some(files) = files {
            layout(scope, &mount, files, &paths);
            contents(scope, &mount, files, &line);
        }
        hidden(scope, &mount, files);
        nested(scope, &mount);
        ownership(scope, &mount);
        unshared(scope, &mount);
    }
}

/// Whether it is a mount of a Compose service that the container does not get.
pub(super) fn is_for_node(mount: VolumeMount<'_>) -> bool {
    mount.mount_path().starts_with(NODE_MOUNTS)
}

fn layout(scope: &Scope<'_>, mount: &Mount<'_>, files: Files<'_>, paths: &[&str]) {
    let (entry, path, source) = (mount.entry, mount.path, files.store.title());
    let (sub_path, file_name) = (entry.sub_path(), path.rsplit('/').next().unwrap_or_default());
    if !sub_path.is_empty() && sub_path != "." && !files.has(sub_path) {
        let all = files.paths();
        let text = format!(
            "the subPath {sub_path} is no file of {source} ({}), so {path} is an empty directory",
            listed(&all)
        );
        let meant = nearest(sub_path, all.iter().copied()).or(all.first().copied().filter(|_| all.len() == 1));
        let fix = meant.map_or_else(|| "name one of those files".to_owned(), |meant| format!("write subPath: {meant}"));
        scope.report(SUB_PATH, entry.json(), text, fix).field("subPath").clues(&[file_name, "is a directory"]);
    }
    if !mount.is_whole() {
        return;
    }
    let extension = file_name.rsplit_once('.').map_or("", |(_, extension)| extension);
    let is_file = (files.has(file_name) && !extension.is_empty())
        || ["conf", "yaml", "yml", "json", "properties", "ini", "toml", "xml", "html", "sh", "cnf"]
            .contains(&extension);
    if is_file && !mentions(mount.container.json(), &format!("{path}/")) {
        let key = if files.has(file_name) { file_name } else { files.paths().first().copied().unwrap_or(file_name) };
        let text = format!("{path} becomes a directory with the files of {source}, not a file");
        let reported = scope.report(FILE_AS_DIRECTORY, entry.json(), text, format!("add subPath: {key}"));
        reported.field("mountPath").clues(&[file_name, "is a directory", "not a directory"]);
    }
    for (wanted, inner) in paths.iter().filter_map(|wanted| Some((*wanted, mount.inner(wanted)?))) {
        if !files.has(inner) && !inner.starts_with('.') {
            let near = files.paths().into_iter().take(MAX_ITEMS).find(|file| is_typo(file, inner));
            let text =
                format!("{wanted} does not exist: {path} has only the files of {source} ({})", listed(files.paths()));
            let fix = match near {
                Some(near) => format!("write {path}/{near}, or rename the key"),
                None => format!("add the key {inner}; or, if the file is the image's, mount single files with subPath"),
            };
            scope.report(FILE_MISSING, entry.json(), text, fix).certain_if(near.is_some()).clues(&[wanted]);
        }
    }
}

fn contents(scope: &Scope<'_>, mount: &Mount<'_>, files: Files<'_>, line: &CommandLine<'_>) {
    let program = line.words.get(line.script().unwrap_or(0)).filter(|_| line.has_program);
    if let Some(program) = program
        && let Some(path) = program.text.split_whitespace().next()
        && let Some(file) = mount.inner(path).filter(|file| files.has(file))
        && files.mode(file) & 0o111 == 0
    {
        let text = format!(
            "{path} comes from {} with the mode 0{:o}, so it cannot be run",
            files.store.title(),
            files.mode(file)
        );
        let fix = format!("set defaultMode: 0755 on the volume {}", mount.entry.name());
        let effect = if line.script().is_some() { Effect::WrongInput } else { Effect::NotStarted };
        scope.report(NOT_EXECUTABLE, program.at, text, fix).effect(effect).clues(&["permission denied"]);
    }
    let is_mounted = |file: &&str| mount.is_whole() || *file == mount.entry.sub_path();
    for file in files.paths().into_iter().filter(is_mounted).take(MAX_FILES) {
        let content = files.text(file).unwrap_or_default();
        let is_login = files.store.is_secret() && has_any(&file.to_ascii_lowercase(), &["password", "token", "key"]);
        if let Some((flaw, fix)) = pem_flaw(&content) {
            let text = format!("the file {file} of {} {flaw}", files.store.title());
            scope.report(PEM, mount.entry.json(), text, fix).possible().clues(&["PEM", "x509", "no start line"]);
        } else if is_login && content.ends_with('\n') && content.lines().nth(1).is_none() {
            let text =
                format!("the file {file} of {} ends in a newline, which the app may not remove", files.store.title());
            let fix = "encode it again without the newline: `printf %s VALUE | base64`, or use stringData";
            scope.report(NEWLINE, mount.entry.json(), text, fix).possible().clues(&LOGIN_FAILURES);
        } else if (content.starts_with("#!") || file.ends_with(".sh")) && content.contains("\r\n") {
            let text = format!(
                "the script {file} of {} has Windows line endings, which a shell misreads",
                files.store.title()
            );
            scope.report(CRLF, mount.entry.json(), text, "save it with LF line endings, for example with dos2unix");
        }
    }
}

fn hidden(scope: &Scope<'_>, mount: &Mount<'_>, files: Option<Files<'_>>) {
    let (path, volume) = (mount.path, mount.volume);
    if !mount.is_whole() || volume.host_path().is_set() || mount.entry.mount_path().is_empty() {
        return;
    }
    let is_data = volume.config_map().is_set() || volume.secret().is_set() || volume.projected().is_set();
    let fills_it = |other: Container<'_>| {
        other.name() != mount.container.name() && other.volume_mounts().iter().any(|m| m.name() == mount.entry.name())
    };
    let is_empty = !is_data && !mount.workload.containers().any(fills_it);
    let lacks_index = files.is_some_and(|files| !files.paths().iter().any(|file| file.starts_with("index.")));
    let writes = ["cp ", ">", "git ", "tar "].iter().any(|word| mentions(mount.container.json(), word));
    if WEB_ROOTS.contains(&path) && (lacks_index || (is_empty && !writes)) {
        let name = mount.entry.name();
        let text =
            format!("the volume {name} hides the image's pages in {path}, and nothing in the Pod adds index.html");
        let fix = "put index.html into the volume, or mount it in a subdirectory";
        let clues = ["directory index", "index.html", "statuscode: 403", "statuscode: 404"];
        scope.report(WEB_ROOT, mount.entry.json(), text, fix).field("mountPath").possible().clues(&clues);
    }
    let lacks_include = path == "/etc/nginx"
        && files.is_some_and(|files| {
            let includes =
                |text: &str| text.lines().any(|l| l.trim().starts_with("include") && l.contains("mime.types"));
            !files.has("mime.types") && files.text("nginx.conf").is_some_and(|text| includes(&text))
        });
    let is_certain = lacks_include || (is_data && SYSTEM_DIRECTORIES.contains(&path));
    let is_usual = APP_DIRECTORIES.contains(&path) || path == mount.container.working_dir();
    if is_certain || (is_usual && (is_data || !mount.workload.containers().any(fills_it))) {
        let text =
            format!("the volume {} hides all that the image has in {}", mount.entry.name(), mount.entry.mount_path());
        let fix = "mount single files with subPath, or mount the volume in a directory of its own";
        let clues = ["no such file", "cannot find module", "can't open", "unable to access jarfile", "ENOENT"];
        scope.report(HIDES, mount.entry.json(), text, fix).field("mountPath").certain_if(is_certain).clues(&clues);
    }
}

/// Reports a single file that is mounted into the directory of a Secret or ConfigMap.
fn nested(scope: &Scope<'_>, mount: &Mount<'_>) {
    if !mount.is_whole() || !(mount.volume.config_map().is_set() || mount.volume.secret().is_set()) {
        return;
    }
    let mut others = mount.container.volume_mounts().iter().take(MAX_MOUNTS);
    if let Some(inner) = others.find(|other| !other.sub_path().is_empty() && is_within(other.mount_path(), mount.path))
    {
        let text = format!("{} is mounted inside the read-only volume {}", inner.mount_path(), mount.entry.name());
        let fix = "combine the sources in one projected volume, or mount each file with subPath";
        scope.report(NESTED, inner.json(), text, fix).field("mountPath").possible().clues(&["mounting", "mountpoint"]);
    }
}

/// Reports an init container that writes to the path of an `emptyDir` without mounting it.
fn unshared(scope: &Scope<'_>, mount: &Mount<'_>) {
    let (name, directory) = (mount.entry.name(), format!("{}/", mount.path));
    let mounts_it = |container: Container<'_>| container.volume_mounts().iter().any(|one| one.name() == name);
    let inits = || mount.workload.containers().take(mount.workload.spec.init_containers().len());
    if !mount.volume.empty_dir().is_set() || matches!(mount.path, "" | "/tmp") || inits().any(mounts_it) {
        return;
    }
    if let Some(init) =
        inits().find(|init| mentions(init.command().json(), &directory) || mentions(init.args().json(), &directory))
    {
        let text = format!(
            "the init container {} uses {directory} without mounting {name}, so the app does not get its files",
            init.name()
        );
        let fix = format!("mount the volume {name} at {} in the init container too", mount.path);
        scope.report(NOT_SHARED, mount.entry.json(), text, fix).possible().clues(&[&directory]);
    }
}

fn ownership(scope: &Scope<'_>, mount: &Mount<'_>) {
    let (path, volume) = (mount.path, mount.volume);
    let has_group = mount.workload.spec.security_context().fs_group().is_some();
    let Some(user) = mount.workload.user(mount.container).filter(|user| *user != 0) else { return };
    let mode = volume.secret().default_mode().or(volume.config_map().default_mode());
    let add_group = format!("set fsGroup: {user} in the Pod's securityContext");
    let clues = ["permission denied", "EACCES", "not writable", "operation not permitted"];
    if let Some(mode) = mode.filter(|mode| !has_group && mode & 0o004 == 0) {
        let text =
            format!("the files in {path} belong to root and have the mode 0{mode:o}, so user {user} cannot read them");
        scope.report(UNREADABLE, mount.entry.json(), text, add_group).certain_if(mode & 0o040 == 0).clues(&clues);
    } else if mount.entry.read_only() == Some(true) {
    } else if volume.host_path().is_set() {
        let text =
            format!("user {user} may not be able to write to {path}, because fsGroup does not apply to a hostPath");
        let fix = "change the directory's owner on the node or in an init container, or use a claim";
        scope.report(NOT_WRITABLE, mount.entry.json(), text, fix).possible().clues(&clues);
    } else if !has_group && (volume.persistent_volume_claim().is_set() || !volume.is_set()) {
        let text = format!("user {user} may not be able to write to the volume at {path}, because no fsGroup is set");
        scope.report(NOT_WRITABLE, mount.entry.json(), text, add_group).possible().clues(&clues);
    }
}

pub fn unmounted<'a>(scope: &Scope<'a>, workload: Workload<'a>) {
    let used = semantics::pod::used_volumes(workload.spec);
    for volume in workload.spec.volumes().iter().take(MAX_MOUNTS) {
        let name = volume.name();
        if !used.contains(name)
            && let Some(files) = Files::of(scope, volume)
        {
            let text =
                format!("no container mounts the volume {name}, so the files of {} are absent", files.store.title());
            let paths: Vec<&str> = files.paths().into_iter().take(MAX_FILES).collect();
            scope
                .report(NOT_MOUNTED, volume.json(), text, "add it to the container's volumeMounts")
                .possible()
                .clues(&paths);
        }
    }
}
