//! The arguments of `cox app`.

use std::path::PathBuf;

use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand, ValueEnum};
use config::args::common::OutputArgs;

use crate::connection::ClusterArgs;
use crate::set::RESETTABLE;

#[derive(Args, Debug)]
pub struct AppArgs {
    #[command(subcommand)]
    pub action: Action,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Debug, Subcommand)]
pub enum Action {
    /// Deploy each new commit of a Git repository, or each new version of a chart
    ///
    /// Files that flags name are stored in Secrets, which are deleted with the App. The first App of a cluster also
    /// runs `cox app enable`.
    Create(Box<CreateArgs>),
    /// Change an App's variables, replicas, hosts or other settings, and follow the rollout
    ///
    /// What you do not name stays as it is. --host, --image, --values and --values-file replace all earlier ones. It
    /// exits with 1 if the run fails; the App then keeps the change, and the error says how to undo it.
    Set(Box<SetArgs>),
    /// Give one App the commit that is live in another, with the same images, and follow the rollout
    ///
    /// Nothing is built. The target keeps its own variables, hosts and path. It exits with 1 if the run fails. Across
    /// namespaces, you need the role edit in both.
    Promote(PromoteArgs),
    /// Grant an App the rights that its last run lacked, and retry. Needs an administrator
    ///
    /// It shows the rights and asks first. They are added to those granted earlier, and end when the App is deleted.
    Grant {
        /// The App's name
        name: String,
        /// Only show the rights
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(short, long, conflicts_with = "dry_run")]
        yes: bool,
    },
    /// List Apps, with their live revisions
    List {
        /// List the Apps of all namespaces
        #[arg(short = 'A', long)]
        all_namespaces: bool,
        #[command(flatten)]
        format: OutputArgs,
    },
    /// Show an App's last runs, newest first
    Status {
        /// The App's name
        name: String,
        /// Also show each run's number, start and commit message
        #[arg(long)]
        wide: bool,
        #[command(flatten)]
        format: OutputArgs,
    },
    /// Print the log of a run
    Logs {
        /// The App's name
        name: String,
        /// The start of a revision [default: the newest run]
        revision: Option<String>,
        /// The run's number, from `cox app status --wide`
        #[arg(long, value_name = "NUMBER", conflicts_with = "revision")]
        run: Option<u64>,
        /// Keep printing until the run ends
        #[arg(short, long)]
        follow: bool,
    },
    /// Poll now, and deploy the newest revision even if it has failed or is live
    Retry {
        /// The App's name
        name: String,
        /// Print the run's log, and exit with 1 if it fails
        #[arg(long)]
        wait: bool,
    },
    /// Go back to an earlier good version, until the next commit
    ///
    /// Applies the stored manifests and images again. It undoes no migration.
    Rollback {
        /// The App's name
        name: String,
        /// The start of a revision [default: the good one before the live one]
        revision: Option<String>,
        /// Print the run's log, and exit with 1 if it fails
        #[arg(long)]
        wait: bool,
    },
    /// Stop polling, deploying and correcting drift; the live version keeps running
    Suspend {
        /// The App's name
        name: String,
    },
    /// Undo `suspend`
    Resume {
        /// The App's name
        name: String,
    },
    /// Delete an App and its objects, except PersistentVolumeClaims
    Delete {
        /// The App's name
        name: String,
        /// Keep all of its objects
        #[arg(long)]
        keep: bool,
    },
    /// Install the kind App, so that users can create Apps. Needs an administrator
    Enable,
    /// Show or change the limits of all Apps. Needs an administrator
    Settings(SettingsArgs),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    Yaml,
    Json,
}

#[derive(Args, Debug)]
pub struct CreateArgs {
    /// The App's name
    pub name: String,
    /// Git repository, over HTTP, HTTPS or SSH; with --chart, a Helm repository or OCI registry
    #[arg(long, value_name = "URL")]
    pub repo: String,
    /// Branch to follow [default: the repository's default branch]
    #[arg(long, value_name = "NAME", group = "source")]
    pub branch: Option<String>,
    /// Follow the highest tag that matches, such as 'v1.*'
    #[arg(long, value_name = "PATTERN", group = "source")]
    pub tag: Option<String>,
    /// Follow the highest tag in a range of versions, such as '>=1.2 <2'
    #[arg(long, value_name = "RANGE", group = "source")]
    pub semver: Option<String>,
    /// Time between polls [default: 1m]
    #[arg(long, value_name = "DURATION")]
    pub interval: Option<String>,
    /// Deploy no push, and build nothing; only `cox app promote` changes the commit
    #[arg(long, conflicts_with_all = ["source", "interval", "chart_version", "webhook", "wait"])]
    pub promote_only: bool,
    /// Create the App suspended
    #[arg(long, conflicts_with = "wait")]
    pub suspend: bool,
    /// Print the first run's log, and exit with 1 if it fails
    #[arg(long, conflicts_with_all = ["dry_run", "output"])]
    pub wait: bool,
    /// Create nothing, and contact no cluster
    #[arg(long, value_name = "MODE", value_parser = ["client"], num_args = 0..=1, require_equals = true,
        default_missing_value = "client")]
    pub dry_run: Option<String>,
    /// Print the App; with --dry-run, also its Secrets
    #[arg(short, long, value_name = "FORMAT")]
    pub output: Option<Format>,

    #[command(flatten)]
    pub credentials: CredentialArgs,

    /// Deploy this chart from --repo
    #[arg(long, value_name = "NAME", help_heading = "Helm")]
    pub chart: Option<String>,
    /// Version of the chart, or a range [default: the newest]
    #[arg(long, value_name = "VERSION", requires = "chart", help_heading = "Helm")]
    pub chart_version: Option<String>,
    /// The chart's OCI registry has no TLS
    #[arg(long, requires = "chart", help_heading = "Helm")]
    pub plain_http: bool,
    /// Git repository with the chart's --values-file; --branch and the credential flags then apply to it
    #[arg(long, value_name = "URL", requires_all = ["chart", "values_file"], help_heading = "Helm")]
    pub values_repo: Option<String>,
    /// Existing Secret with the chart's credentials, beside --values-repo
    #[arg(long, value_name = "NAME", requires = "values_repo", help_heading = "Helm")]
    pub chart_secret: Option<String>,

    /// Also push the images there, such as to registry.example/team
    #[arg(long, value_name = "REPOSITORY", help_heading = "Build")]
    pub push: Option<String>,
    /// Existing Secret of the type kubernetes.io/dockerconfigjson for --push
    #[arg(long, value_name = "NAME", requires = "push", help_heading = "Build")]
    pub push_secret: Option<String>,

    /// Existing ServiceAccount to apply as [default: a new one, app-NAME]
    #[arg(long, value_name = "NAME", help_heading = "Rollout")]
    pub service_account: Option<String>,
    /// Role of the new ServiceAccount in the namespace [default: edit]
    #[arg(long, value_parser = ["edit", "admin"], conflicts_with = "service_account", help_heading = "Rollout")]
    pub role: Option<String>,

    /// Accept webhooks, and print their URL and secret
    #[arg(long, help_heading = "Forge")]
    pub webhook: bool,
    /// Report each run as the commit's status
    #[arg(long, value_name = "FORGE", value_parser = ["github", "gitlab", "gitea"], help_heading = "Forge")]
    pub commit_status: Option<String>,
    /// File with the API token for commit statuses [default: that of --token-file]
    #[arg(long, value_name = "FILE", requires = "commit_status", help_heading = "Forge")]
    pub forge_token_file: Option<PathBuf>,
    /// The repository's web address, if it does not follow from --repo
    #[arg(long, value_name = "URL", requires = "commit_status", help_heading = "Forge")]
    pub forge_url: Option<String>,

    #[command(flatten)]
    pub steps: StepArgs,
}

#[derive(Args, Debug)]
pub struct SetArgs {
    /// The App's name
    pub name: String,
    /// Variables to set, or with a final '-' to remove, secret ones too
    #[arg(value_name = "KEY=VALUE|KEY-")]
    pub variables: Vec<String>,
    /// Return to the default of a flag, such as host or no-build; can be repeated
    #[arg(long, value_name = "FLAG", value_parser = PossibleValuesParser::new(RESETTABLE.map(|(flag, _)| flag)))]
    pub unset: Vec<String>,
    /// Do not wait for the run
    #[arg(long)]
    pub no_wait: bool,
    /// Git repository; for a chart, its Helm repository or OCI registry
    #[arg(long, value_name = "URL")]
    pub repo: Option<String>,
    /// Branch to follow
    #[arg(long, value_name = "NAME", group = "source")]
    pub branch: Option<String>,
    /// Follow the highest tag that matches, such as 'v1.*'
    #[arg(long, value_name = "PATTERN", group = "source")]
    pub tag: Option<String>,
    /// Follow the highest tag in a range of versions, such as '>=1.2 <2'
    #[arg(long, value_name = "RANGE", group = "source")]
    pub semver: Option<String>,
    /// Time between polls
    #[arg(long, value_name = "DURATION")]
    pub interval: Option<String>,
    /// Deploy no more pushes, and build nothing; only `cox app promote` changes the commit
    #[arg(long)]
    pub promote_only: bool,

    #[command(flatten)]
    pub credentials: CredentialArgs,

    /// Version of the chart, or a range
    #[arg(long, value_name = "VERSION", help_heading = "Helm")]
    pub chart_version: Option<String>,
    /// Git repository with the chart's --values-file; --branch and the credential flags then apply to it
    #[arg(long, value_name = "URL", help_heading = "Helm")]
    pub values_repo: Option<String>,
    /// Existing Secret with the chart's credentials, beside a repository of values
    #[arg(long, value_name = "NAME", help_heading = "Helm")]
    pub chart_secret: Option<String>,

    /// Existing ServiceAccount to apply as
    #[arg(long, value_name = "NAME", help_heading = "Rollout")]
    pub service_account: Option<String>,
    /// Apply as the ServiceAccount app-NAME, with this role in the namespace
    #[arg(long, value_parser = ["edit", "admin"], conflicts_with = "service_account", help_heading = "Rollout")]
    pub role: Option<String>,

    #[command(flatten)]
    pub steps: StepArgs,
}

#[derive(Args, Debug)]
pub struct PromoteArgs {
    /// The App that has the release, as NAME or NAMESPACE/NAME
    pub source: String,
    /// The App that gets it, as NAME or NAMESPACE/NAME
    pub target: String,
    /// The start of the revision of one of the source's last five good releases [default: the live one]
    #[arg(long)]
    pub revision: Option<String>,
    /// Do not wait for the run
    #[arg(long)]
    pub no_wait: bool,
}

/// The flags with the credentials of an App's source.
#[derive(Args, Debug)]
pub struct CredentialArgs {
    /// File with a token or password for the repository
    #[arg(long, value_name = "FILE", help_heading = "Credentials")]
    pub token_file: Option<PathBuf>,
    /// User name that goes with the token [default: git]
    #[arg(long, value_name = "NAME", requires = "token_file", help_heading = "Credentials")]
    pub username: Option<String>,
    /// File with a private SSH key that has no passphrase
    #[arg(long, value_name = "FILE", requires = "known_hosts_file", help_heading = "Credentials")]
    pub ssh_key_file: Option<PathBuf>,
    /// File with the Git server's host keys, as from ssh-keyscan
    #[arg(long, value_name = "FILE", requires = "ssh_key_file", help_heading = "Credentials")]
    pub known_hosts_file: Option<PathBuf>,
    /// File with the CA certificates to trust for the repository, in PEM
    #[arg(long, value_name = "FILE", help_heading = "Credentials")]
    pub ca_file: Option<PathBuf>,
    /// Existing Secret with the repository's credentials
    #[arg(long, value_name = "NAME", conflicts_with_all = ["token_file", "ssh_key_file", "ca_file"],
        help_heading = "Credentials")]
    pub secret: Option<String>,
    /// File with the age key that decrypts SOPS files
    #[arg(long, value_name = "FILE", help_heading = "Credentials")]
    pub age_key_file: Option<PathBuf>,
}

/// The flags that say how to build, render and roll out.
#[derive(Args, Debug)]
pub struct StepArgs {
    /// Directory of the manifests, kustomization or chart
    #[arg(long, value_name = "DIR")]
    pub path: Option<String>,
    /// Ingress host of a repository without manifests, or of a Compose service; can be repeated
    #[arg(long, value_name = "[SERVICE[:PORT]=]NAME")]
    pub host: Vec<String>,
    /// Number of Pods of a repository without manifests, or of a Compose service; can be repeated
    #[arg(long, value_name = "[SERVICE=]N")]
    pub replicas: Vec<String>,
    /// Variable for a Dockerfile or Compose file; a KEY alone has its value in your shell; can be repeated
    #[arg(short, long, value_name = "KEY[=VALUE]", help_heading = "Variables")]
    pub env: Vec<String>,
    /// Local file with a KEY=VALUE line for each variable; can be repeated
    #[arg(long, value_name = "FILE", help_heading = "Variables")]
    pub env_file: Vec<PathBuf>,
    /// Like --env, but stored in a Secret. Leave out the value to keep it out of your shell's history
    #[arg(long, value_name = "KEY[=VALUE]", help_heading = "Variables")]
    pub secret_env: Vec<String>,
    /// Like --env-file, but stored in a Secret
    #[arg(long, value_name = "FILE", help_heading = "Variables")]
    pub secret_env_file: Vec<PathBuf>,
    /// Local YAML file with values, which are copied into the App
    #[arg(long, value_name = "FILE", help_heading = "Helm")]
    pub values: Option<PathBuf>,
    /// Values file in the repository; can be repeated
    #[arg(long, value_name = "PATH", help_heading = "Helm")]
    pub values_file: Vec<String>,
    /// Image of the manifests to build, and its directory; can be repeated [default: the root Dockerfile]
    #[arg(long, value_name = "NAME[=DIR]", help_heading = "Build")]
    pub image: Vec<String>,
    /// Build and test nothing
    #[arg(long, help_heading = "Build")]
    pub no_build: bool,
    /// Value for an ARG of the Dockerfiles; can be repeated
    #[arg(long, value_name = "KEY[=VALUE]", help_heading = "Build")]
    pub build_arg: Vec<String>,
    /// Secret for RUN --mount=type=secret, as id=ID,src=FILE or id=ID,env=VARIABLE; can be repeated
    #[arg(long, value_name = "SECRET", help_heading = "Build")]
    pub build_secret: Vec<String>,
    /// Existing Secret of the type kubernetes.io/dockerconfigjson, for base images and chart dependencies
    #[arg(long, value_name = "NAME", help_heading = "Build")]
    pub pull_secret: Option<String>,
    /// Time limit of the rollout, and of each hook [default: 5m]
    #[arg(long, value_name = "DURATION", help_heading = "Rollout")]
    pub timeout: Option<String>,
    /// How long a finished rollout must be free of problems [default: 10s]
    #[arg(long, value_name = "DURATION", help_heading = "Rollout")]
    pub settle: Option<String>,
    /// Do not undo a failed rollout, for example because migrations cannot be undone
    #[arg(long, help_heading = "Rollout")]
    pub no_rollback: bool,
    /// Do not delete objects that leave the manifests
    #[arg(long, help_heading = "Rollout")]
    pub no_prune: bool,
    /// Take over existing objects
    #[arg(long, help_heading = "Rollout")]
    pub adopt: bool,
    /// Require that every image passes an image policy
    #[arg(long, help_heading = "Checks")]
    pub signed: bool,
    /// Scan the images, and fail on a new finding of at least this severity
    #[arg(long, value_name = "SEVERITY", help_heading = "Checks")]
    pub scan: Option<String>,
    /// Run a load test against service/NAME or ingress/NAME after the rollout
    #[arg(long, value_name = "TARGET", help_heading = "Checks")]
    pub load: Option<String>,
    /// Requests per second of the load test
    #[arg(long, value_name = "RATE", requires = "load", help_heading = "Checks")]
    pub load_rate: Option<u32>,
    /// Duration of the load test
    #[arg(long, value_name = "DURATION", requires = "load", help_heading = "Checks")]
    pub load_duration: Option<String>,
    /// Threshold of the load test, such as 'http_req_duration:p(99)<200'; can be repeated
    #[arg(long, value_name = "THRESHOLD", requires = "load", help_heading = "Checks")]
    pub threshold: Vec<String>,
    /// Run a failure drill against a workload, such as deploy/web, after the rollout
    #[arg(long, value_name = "TARGET", help_heading = "Checks")]
    pub drill: Option<String>,
}

#[derive(Args, Debug)]
pub struct SettingsArgs {
    /// Let Apps reach this address or CIDR of the cluster, a node or the link; can be repeated
    #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = app_objects::settings::range)]
    pub allow: Vec<String>,
    /// Remove a range that --allow added
    #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = app_objects::settings::range)]
    pub disallow: Vec<String>,
    /// Memory of each step, such as 4Gi
    #[arg(long, value_name = "QUANTITY")]
    pub memory: Option<String>,
    /// CPUs of each step, such as 2 or 500m
    #[arg(long, value_name = "QUANTITY")]
    pub cpu: Option<String>,
    /// Processes of each step
    #[arg(long, value_name = "COUNT")]
    pub processes: Option<String>,
    /// Time limit from the fetch to the render, such as 1h
    #[arg(long, value_name = "DURATION")]
    pub timeout: Option<String>,
    /// Size limit of a repository, such as 1Gi
    #[arg(long, value_name = "QUANTITY")]
    pub repository_size: Option<String>,
    /// Start from the defaults
    #[arg(long)]
    pub reset: bool,
    #[command(flatten)]
    pub format: OutputArgs,
}
