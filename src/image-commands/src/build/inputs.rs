//! Turns the arguments of `cox build` into the builder's request.

use std::path::Path;

use anyhow::Result;
use builder::Request;
use builder::context::{Dockerfile, select_local};

use super::args::BuildArgs;

pub fn request(args: &BuildArgs) -> Result<Request> {
    args.check_context()?;
    let mut request = Request {
        tags: args.tag.clone(),
        build_args: args.build_args()?,
        labels: args.labels()?,
        target: args.target.clone(),
        platform: args.platform.clone(),
        secrets: args.secrets()?,
        no_cache: args.no_cache,
        pull: args.pull,
        network: args.network,
        extra_hosts: args.add_host.clone(),
        shm_bytes: args.shm_size,
        ..Request::default()
    };
    let dockerfile = match &args.file {
        Some(path) if path == Path::new("-") => Dockerfile::Stdin,
        Some(path) => Dockerfile::File(path),
        None => Dockerfile::Default,
    };
    select_local(&args.context, dockerfile, &mut request)?;
    Ok(request)
}
