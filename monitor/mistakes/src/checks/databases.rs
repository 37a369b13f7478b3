//! Settings with which the official images of PostgreSQL, MySQL and MariaDB do not start.

use views::core::v1::Container;

use crate::extract::environment::Environment;
use crate::extract::workloads::{Workload, official_image};
use crate::scope::{MAX_ITEMS, Scope, checks};

checks! {
    NO_PASSWORD = "database-without-password", UnresolvedReference, WrongInput;
    ROOT_USER = "database-user-is-root", Conflict, WrongInput;
    ENTRYPOINT = "database-setup-skipped", Contradiction, WrongInput;
    MOVED = "data-directory-moved", Contradiction, WrongInput;
}

/// The endings of the variables that set the administrator's password, or do without one.
const PASSWORD_SETTINGS: [&str; 6] = [
    "POSTGRES_PASSWORD",
    "POSTGRES_HOST_AUTH_METHOD",
    "_ROOT_PASSWORD",
    "_ROOT_PASSWORD_HASH",
    "MYSQL_ALLOW_EMPTY_PASSWORD",
    "MARIADB_ALLOW_EMPTY_PASSWORD",
];

pub fn container(scope: &Scope<'_>, workload: Workload<'_>, container: Container<'_>, env: &Environment<'_>) {
    let image = official_image(container);
    let password = match image {
        "postgres" => "POSTGRES_PASSWORD",
        "mysql" => "MYSQL_ROOT_PASSWORD",
        "mariadb" => "MARIADB_ROOT_PASSWORD",
        _ => return,
    };
    let is_server = |word: &str| matches!(word, "postgres" | "mysqld" | "mariadbd");
    if let Some(program) = container.command().iter().next() {
        if is_server(program) {
            let text = format!("command replaces the entrypoint of {image}, which creates the database and drops root");
            let is_refused = image == "postgres" && workload.user(container).is_none_or(|user| user == 0);
            let reported = scope.report(ENTRYPOINT, container.command().json(), text, "move the command to args");
            reported.certain_if(is_refused).clues(&["root", "data directory", "postgresql.conf", "mysql.plugin"]);
        }
        return;
    }
    if container.args().iter().next().is_some_and(|first| !first.starts_with('-') && !is_server(first)) {
        return;
    }
    let has_password =
        env.names().any(|name| PASSWORD_SETTINGS.iter().any(|end| name.trim_end_matches("_FILE").ends_with(end)));
    if env.is_complete && !has_password {
        // A database that exists already needs none.
        let may_have_data = container.volume_mounts().iter().take(MAX_ITEMS).any(|mount| {
            workload.volume(mount.name()).is_none_or(|it| !it.config_map().is_set() && !it.secret().is_set())
        });
        let text = format!("{image} does not create a database without {password}");
        let reported = scope.report(NO_PASSWORD, container.json(), text, format!("set {password} from a Secret"));
        reported.field("env").certain_if(!may_have_data).clues(&["uninitialized", password]);
    }
    if let Some(user) = env.get("MYSQL_USER").filter(|user| image == "mysql" && !user.is_secret())
        && user.value == "root"
    {
        let text = "MYSQL_USER names an additional user, and the image refuses root for it";
        let fix = "remove MYSQL_USER and MYSQL_PASSWORD, or name another user";
        scope.report(ROOT_USER, user.at, text, fix).clues(&["MYSQL_USER"]);
    }
    if image == "postgres" && env.is_complete && env.get("PGDATA").is_none() {
        moved_directory(scope, container);
    }
}

fn moved_directory(scope: &Scope<'_>, container: Container<'_>) {
    let major = super::data_directory::major_version(container);
    let mut mounts = container.volume_mounts().iter().take(MAX_ITEMS);
    if let Some(mount) = mounts.find(|mount| mount.mount_path().trim_end_matches('/') == "/var/lib/postgresql/data")
        && major.is_none_or(|major| major >= 18)
    {
        let text = "since version 18, postgres does not keep its data in /var/lib/postgresql/data";
        let fix = "mount a new volume at /var/lib/postgresql; for existing data, use the tag of its major version";
        let reported = scope.report(MOVED, mount.json(), text, fix).field("mountPath");
        reported.certain_if(major.is_some()).clues(&["in 18+", "pg_ctlcluster", "unused mount", "postgres/issues/37"]);
    }
}
