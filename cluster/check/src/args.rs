//! The arguments of `cox check`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Command};
use config::args::common::ReportFormat;

const NETWORK: &str = "Options for --network";
const MAX_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Args, Clone, Debug)]
pub struct CheckArgs {
    /// Output format
    #[arg(short, long, value_name = "FORMAT", default_value = "table")]
    pub output: ReportFormat,
    /// Addresses of the other servers, comma-separated, to test whether the network can move --api-address to them
    #[arg(long, value_name = "IPS", value_delimiter = ',', conflicts_with = "network")]
    pub peers: Vec<std::net::IpAddr>,
    /// Test a running cluster's network from every node, instead of examining this machine
    #[arg(long)]
    pub network: bool,
    /// An administrator's kubeconfig [default: that of --data-dir if given, else as for `cox get`]
    #[arg(long, value_name = "FILE", requires = "network", help_heading = NETWORK)]
    pub kubeconfig: Option<PathBuf>,
    /// Context in the kubeconfig
    #[arg(long, value_name = "NAME", requires = "network", help_heading = NETWORK)]
    pub context: Option<String>,
    /// Test only these nodes, comma-separated
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "network", help_heading = NETWORK)]
    pub nodes: Vec<String>,
    /// How long to retry a path before it counts as broken, at most 2m [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout, requires = "network", help_heading = NETWORK)]
    pub timeout: Option<Duration>,
    /// `up`, `server` or `agent` [default: the command that last ran, else up], and that command's flags
    #[arg(value_name = "COMMAND AND FLAGS", trailing_var_arg = true, allow_hyphen_values = true)]
    pub start: Vec<OsString>,
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = util::duration::parse_flag(text)?;
    if timeout.is_zero() || timeout > MAX_TIMEOUT {
        return Err("expected a duration above 0 and up to 2m".to_owned());
    }
    Ok(timeout)
}

/// Moves the flags of `cox check` itself in front of the other words, all of which clap passes on unparsed.
pub fn own_flags_first(words: Vec<OsString>) -> Vec<OsString> {
    let mut command = CheckArgs::augment_args(Command::new("check"));
    command.build();
    let (mut own, mut rest) = (Vec::new(), Vec::new());
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        let text = word.to_string_lossy().into_owned();
        let flag = command.get_arguments().find_map(|arg| {
            let long = arg.get_long().and_then(|long| text.strip_prefix("--")?.strip_prefix(long));
            let short = arg.get_short().and_then(|short| text.strip_prefix('-')?.strip_prefix(short));
            let attached = long.filter(|rest| rest.is_empty() || rest.starts_with('=')).or(short)?;
            Some(attached.is_empty() && arg.get_action().takes_values())
        });
        match flag {
            Some(takes_next) => own.extend(std::iter::once(word).chain(takes_next.then(|| words.next()).flatten())),
            None => rest.push(word),
        }
    }
    [own, rest].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_flags_are_found_anywhere() {
        for (line, expected) in [
            ("server --node-ip 10.0.0.1 -o json", "-o json server --node-ip 10.0.0.1"),
            ("--data-dir d --network --timeout=5s -ojson", "--network --timeout=5s -ojson --data-dir d"),
            ("agent --network-x --help", "--help agent --network-x"),
        ] {
            let words = own_flags_first(line.split(' ').map(OsString::from).collect());
            assert_eq!(words.join(std::ffi::OsStr::new(" ")), OsString::from(expected));
        }
    }
}
