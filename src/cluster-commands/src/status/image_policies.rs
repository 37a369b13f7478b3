//! The containers of this machine's Docker engine that fail the image policies, for `cox status`.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context as _, Result};
use datadir::layout::Layout;
use docker_engine::state::Files;
use signatures::gate::POLICY_FILE;

const DOCKER_TIMEOUT: Duration = Duration::from_secs(15);
const RESPONSE_LIMIT: u64 = 4 << 20;

/// What this machine's Docker engine reports.
pub fn of_docker(layout: &Layout) -> Vec<String> {
    let files = Files::of(layout);
    let check = || -> Result<Vec<String>> {
        if files.running()?.is_none() || !util::fs::exists(layout.kubelet().join(POLICY_FILE))? {
            return Ok(Vec::new());
        }
        ask_engine(&files)
    };
    check()
        .unwrap_or_else(|error| vec![format!("cannot check Docker's containers against the image policies: {error:#}")])
}

fn ask_engine(files: &Files) -> Result<Vec<String>> {
    let mut stream = UnixStream::connect(files.socket()).context("connect to the engine")?;
    stream.set_read_timeout(Some(DOCKER_TIMEOUT))?;
    stream.write_all(b"GET /cox/image-policy-violations HTTP/1.0\r\nHost: docker\r\n\r\n")?;
    let mut response = String::new();
    stream.take(RESPONSE_LIMIT).read_to_string(&mut response).context("wait for the engine")?;
    let lines = response.split_once("\r\n\r\n").and_then(|(_, body)| serde_json::from_str(body).ok());
    lines.context("the engine does not enforce them; hint: restart it, if it is of an earlier version")
}
