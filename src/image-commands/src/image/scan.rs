//! `cox image scan`: runs trivy on an image of the node's store, or of a registry.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use config::args::common::ReportFormat;
use datadir::layout::Layout;
use host::progress::{note, print};
use scan::Severity;
use scan::report::{ImageReport, State};

use super::args::RegistryFileArgs;

#[derive(clap::Args, Clone, Debug)]
pub struct ScanArgs {
    /// Image name, ID or unique ID prefix
    image: String,
    /// List only findings of this severity or above: LOW, MEDIUM, HIGH or CRITICAL
    #[arg(long, value_parser = Severity::parse)]
    severity: Option<Severity>,
    /// Exit with code 1 if there is a finding of this severity or above
    #[arg(long, value_name = "SEVERITY", value_parser = Severity::parse)]
    fail_on: Option<Severity>,
    /// A result from an older database is unknown
    #[arg(long, value_name = "DURATION", default_value = "72h", value_parser = util::duration::parse_flag)]
    max_db_age: Duration,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", default_value = "table")]
    output: ReportFormat,
    #[command(flatten)]
    registries: RegistryFileArgs,
}

pub fn run(args: &ScanArgs) -> Result<()> {
    let (report, lowest) = (scan_image(args)?, args.severity.unwrap_or(Severity::Unknown));
    match args.output {
        ReportFormat::Json => print(&serde_json::to_string_pretty(&report.to_json(lowest))?)?,
        ReportFormat::Table => {
            let table = ctl::align_table(&report.table(lowest, usize::MAX));
            print(&format!("{table}{}: {}", args.image, report.summary()))?;
        }
    }
    // A threshold must not pass on findings that are incomplete.
    let is_known = report.state() != State::Unknown && (args.fail_on.is_none() || report.reason().is_none());
    ensure!(is_known, "the state of {} is unknown", args.image);
    if let Some(severity) = args.fail_on.filter(|severity| report.findings(*severity).next().is_some()) {
        bail!("{} has findings of severity {} or above", args.image, severity.name());
    }
    Ok(())
}

fn scan_image(args: &ScanArgs) -> Result<ImageReport> {
    let (image, RegistryFileArgs { dir, private_registry }) = (&args.image, &args.registries);
    if !nix::unistd::geteuid().is_root() || !Layout::at(&dir.data_dir)?.is_ours()? {
        ensure!(private_registry.is_none(), "--private-registry needs root on a node");
        note(&format!("note: scanning {image} in its registry; a node's own images need root on that node"));
        return Ok(scan::local::scan(image, None, args.max_db_age));
    }
    // Through the store, so that the node's mirrors, logins and certificates apply.
    let (layout, store) = super::open_for_registries(dir, Vec::new(), private_registry.clone())?;
    if store.resolve(image).with_context(|| format!("look up image {image}"))?.is_none() {
        note(&super::pull::fetch(&store, &layout, image)?);
    }
    let id = super::resolve(&store, image)?;
    let scratch = store.scratch().context("create a temporary directory")?;
    let archive = scratch.path().join("image.tar");
    let saved = File::create(&archive).and_then(|mut file| store.save(std::slice::from_ref(&id), &mut file));
    saved.with_context(|| format!("export image {image}"))?;
    Ok(ImageReport { pinned: id, ..scan::local::scan(image, Some(&archive), args.max_db_age) })
}
