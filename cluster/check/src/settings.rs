//! Resolves the settings of the start that `cox check` examines, as that start would, without recording anything.

use std::ffi::OsString;

use anyhow::{Result, anyhow, bail};
use clap::FromArgMatches as _;
use config::args::modes::{AgentArgs, ServerArgs, UpArgs};
use config::args::network::NetworkArgs;
use config::args::node::NodeArgs;
use config::args::settings::StartArgs;
use config::data_dir::place;
use config::k3s;
use config::load::{self, Stored};
use config::mode::Mode;
use config::schema::{self, CONFIG, DATA_DIR, Schema};
use config::setting::Settings;
use config::shared::local::Local;
use datadir::layout::Layout;
use startup::start;

/// A start of `cox up`, `server` or `agent`.
pub struct Start {
    pub mode: Mode,
    pub layout: Layout,
    pub node: NodeArgs,
    pub addons: StartArgs,
    /// The defaults on an agent.
    pub network: NetworkArgs,
    pub has_etcd_flag: bool,
    /// The URL of the server to join.
    pub server: Option<String>,
    /// These two are the cluster's values, with this start's changes.
    pub api_address: Option<std::net::IpAddr>,
    pub load_balancer_range: Option<String>,
    /// What the other fields were parsed from.
    settings: Settings,
}

impl Start {
    /// `words` are an optional command and its flags. Variables, files and remembered settings fill in the rest.
    pub fn resolve(words: &[OsString]) -> Result<Self> {
        let named = Mode::ALL.into_iter().find(|mode| words.first().is_some_and(|word| word == mode.name()));
        let words = &words[usize::from(named.is_some())..];
        // A server takes the flags of all three.
        let stored = Stored::for_flags(&flags(&Schema::of(named.unwrap_or(Mode::Server)), words)?)?;
        let mode = named.or(stored.record.command).map_or_else(|| mode_without_record(&stored.layout), Ok)?;
        let schema = Schema::of(mode);
        let mut resolved = stored.resolve(&schema, &flags(&schema, words)?)?;
        start::forget_lost_address(&stored.record, &mut resolved);
        // A machine can be checked before its server is known.
        let lacks_server = mode == Mode::Agent && start::check_join(mode, &stored, &mut resolved).is_err();
        resolved.warnings.iter().for_each(|warning| start::warn(warning));

        let values = |name: &str| resolved.settings.get(name).map_or(&[][..], |setting| &setting.values);
        let all = schema.keys.iter().flat_map(|key| key.arguments(values(&key.name)));
        let all: Vec<OsString> = all.chain(lacks_server.then(|| "--server=".to_owned())).map(Into::into).collect();
        let matches = schema.parse(&all).map_err(|error| anyhow!(schema::summary(&error)))?;
        let layout = stored.layout;
        let local = Local::read(&layout).ok().flatten().unwrap_or_default();
        let shared = local.predict(&config::shared::own_values(&resolved.settings), "");
        let api_address = config::api_address::of(&shared).filter(|_| mode != Mode::Agent);
        let load_balancer_range = shared.get("load-balancer-range").first().cloned();
        let (up, has_etcd_flag, server) = match mode {
            Mode::Up => (UpArgs::from_arg_matches(&matches)?, false, None),
            Mode::Server => {
                let args = ServerArgs::from_arg_matches(&matches)?;
                (args.up, !args.etcd.etcd_servers.is_empty(), args.join)
            }
            Mode::Agent => {
                let AgentArgs { node, start: addons, server, .. } = AgentArgs::from_arg_matches(&matches)?;
                let (network, server) = (NetworkArgs::default(), (!lacks_server).then_some(server));
                return Ok(Self {
                    mode,
                    layout,
                    node,
                    addons,
                    network,
                    has_etcd_flag: false,
                    server,
                    api_address,
                    load_balancer_range,
                    settings: resolved.settings,
                });
            }
        };
        Ok(Self {
            mode,
            layout,
            node: up.node,
            addons: up.start,
            network: up.network,
            has_etcd_flag,
            server,
            api_address,
            load_balancer_range,
            settings: resolved.settings,
        })
    }

    /// Fails as the start would on its settings.
    pub fn validate(&self) -> Result<()> {
        startup::validate::settings(&Schema::of(self.mode), &self.settings, &self.layout)
    }

    /// The beginning of the command line that performs this start.
    pub fn command(&self) -> String {
        format!("cox {}{}", self.mode.name(), place(&self.layout))
    }
}

/// Older versions did not record their command.
fn mode_without_record(layout: &Layout) -> Result<Mode> {
    let is_agent = util::fs::exists(layout.servers())? && !util::fs::exists(layout.kubeconfig())?;
    Ok(if is_agent { Mode::Agent } else { Mode::Up })
}

fn flags(schema: &Schema, words: &[OsString]) -> Result<Settings> {
    schema.flags(words, &load::working_dir()).map_err(|error| match k3s::explain(&error) {
        Some(message) => anyhow!(message),
        None => anyhow!(
            "{}\nhint: `cox check` takes `up`, `server` or `agent`, and then the flags that `cox {} --help` lists",
            schema::summary(&error),
            schema.mode.name()
        ),
    })
}

/// The data directory that `words` select, for `--network`, which has no use for other settings.
pub fn data_dir_only(words: &[OsString]) -> Result<Layout> {
    let flags = Schema::of(Mode::Server).flags(words, &load::working_dir()).ok();
    match flags.filter(|flags| flags.keys().all(|name| name == DATA_DIR || name == CONFIG)) {
        Some(flags) => Ok(Stored::for_flags(&flags)
            .map_err(|error| {
                anyhow!("{error:#}\nhint: run the command as root on a server, or pass an administrator's --kubeconfig")
            })?
            .layout),
        None => bail!("--network tests a running cluster, so it takes no command and no settings but --data-dir"),
    }
}
