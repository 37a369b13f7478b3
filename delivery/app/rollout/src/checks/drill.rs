//! The check `checks.drill`: a failure drill of one workload, with the rights of the App's ServiceAccount.

use anyhow::Result;
use app::{Failure, Fault, Step, checks};
use monitor_chaos::drill::{self, Drill, Options, Reach, Report, StepReport};
use monitor_chaos::{Injector, Workload};

use crate::Context;

fn options(check: &checks::Drill) -> Result<Options> {
    Workload::parse(&check.target)?;
    let mut options = Options { target: check.service.clone(), reach: Reach::Namespace, ..Options::default() };
    if !check.faults.is_empty() {
        options.steps = drill::Step::select(&check.faults.iter().map(String::as_str).collect::<Vec<&str>>())?;
    }
    Ok(options)
}

pub(crate) fn validate(check: &checks::Drill) -> Result<(), String> {
    options(check).map(drop).map_err(|error| format!("checks.drill is invalid: {error}"))
}

/// A drill that cannot run fails the revision too, unless the cause is an outage.
pub(crate) async fn run(cx: Context<'_>, check: &checks::Drill) -> Result<(), Failure> {
    cx.log.step(Step::Drill);
    let (fault, message) = match report(cx, check).await {
        Ok(report) => match report.failure() {
            None => return Ok(()),
            Some(steps) => (Fault::Revision, format!("{} failed the drill: {steps}", report.workload)),
        },
        Err(error) => {
            let fault = if drill::is_outage(&error) { Fault::Environment } else { Fault::Revision };
            (fault, format!("cannot drill {}: {}", check.target, client::error::message(&*error).replace('\n', "; ")))
        }
    };
    Err(Failure::new(Step::Drill, fault, message))
}

async fn report(cx: Context<'_>, check: &checks::Drill) -> Result<Report> {
    let drill = Drill::prepare(cx.client, &cx.id.namespace, &check.target, options(check)?).await?;
    cx.log.write(&format!("{}\n", drill.summary()));
    let injector = Injector::new(cx.client);
    let report = drill.run(&injector, &|step: &StepReport| cx.log.write(&format!("{step}\n"))).await?;
    cx.log.write(&format!("{}\n", report.conclusion()));
    Ok(report)
}
