//! One [`topology`] cluster for all tests of a run, even if each test has a process of its own.
//!
//! A holder process owns the machines, and listens on an abstract Unix socket that is named after the run. Each test
//! keeps a connection open while it uses the cluster. The kernel closes that connection however the test ends, and the
//! holder removes the machines once it has had no connection for [`IDLE_TIMEOUT`]. Only one process can bind the name,
//! and the name goes with that process, so there is no lock file or stale state.

use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use serde_json::{Value, json};

use crate::{Machines, topology, wait_for};

/// Bridges the gap between two tests. A test that comes later gets a new cluster.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(120);
const START_TIMEOUT: Duration = Duration::from_secs(900);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Set only in the holder, to the name of its socket.
const HOLDER_VARIABLE: &str = "COX_TEST_HOLDER";

/// One test's use of the shared cluster.
///
/// The test must not disturb the others: it stops, cordons and reconfigures no node, and puts its namespace's name into
/// the names of cluster-wide objects. What it creates stays until the cluster ends.
pub struct Shared {
    machines: Machines,
    namespace: String,
    _connection: UnixStream,
}

impl Shared {
    /// Waits for the cluster, which it starts if necessary, and creates a namespace.
    ///
    /// Call it first in a test, on the test's own thread. The holder is a second process that runs the same test up to
    /// this call.
    pub fn join(cox: impl AsRef<Path>) -> Result<Self> {
        if let Ok(name) = std::env::var(HOLDER_VARIABLE) {
            std::process::exit(hold(cox.as_ref(), &name).is_err().into());
        }
        let run = std::env::var("NEXTEST_RUN_ID").unwrap_or_else(|_| std::process::id().to_string());
        let name = format!("cox-test-{run}");
        // A holder that is just ending resets the connection. The second attempt then starts another.
        let (connection, greeting) = connect(&name).or_else(|_| connect(&name))?;
        if let Some(error) = greeting["error"].as_str() {
            bail!("start the shared cluster: {error}");
        }
        let machines = Machines::borrowed(cox.as_ref(), &greeting["machines"])?;
        let namespace = format!("test-{}", greeting["number"]);
        crate::net::run(&mut machines.cox(1, &["create", "namespace", &namespace])?)?;
        machines.kubectl()?.wait(&["serviceaccount", "default", "-n", &namespace], "to exist", |_| true)?;
        Ok(Self { machines, namespace, _connection: connection })
    }

    /// The machines, numbered as in [`topology`].
    pub fn machines(&self) -> &Machines {
        &self.machines
    }

    /// The Kubernetes namespace that only this test uses.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }
}

/// Connects to the holder, and returns the line that it sends when the cluster has started.
fn connect(name: &str) -> Result<(UnixStream, Value)> {
    let address = SocketAddr::from_abstract_name(name)?;
    let connection = UnixStream::connect_addr(&address).or_else(|_| {
        spawn_holder(name)?;
        wait_for("the shared cluster's holder", CONNECT_TIMEOUT, || Ok(Some(UnixStream::connect_addr(&address)?)))
    })?;
    connection.set_read_timeout(Some(START_TIMEOUT))?;
    let mut line = String::new();
    BufReader::new(&connection).read_line(&mut line).context("wait for the shared cluster")?;
    Ok((connection, serde_json::from_str(&line).context("read the shared cluster's description")?))
}

fn spawn_holder(name: &str) -> Result<()> {
    let thread = std::thread::current();
    let test = thread.name().context("join the shared cluster on the test's own thread")?;
    let mut command = Command::new(std::env::current_exe().context("find the test program")?);
    command.args(["--exact", test, "--include-ignored"]).env(HOLDER_VARIABLE, name);
    // It must survive a signal to the test's process group, and the runner must not wait for its output.
    command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut holder = command.spawn().context("start the shared cluster's holder")?;
    std::thread::spawn(move || holder.wait());
    Ok(())
}

/// Runs the cluster until it is idle. Fails at once if there is another holder.
fn hold(cox: &Path, name: &str) -> Result<()> {
    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
    let machines = topology::start(cox);
    let greeting = match &machines {
        Ok(machines) => json!({"machines": machines.describe()}),
        Err(error) => json!({"error": format!("{error:#}")}),
    };
    serve(listener, greeting)
}

/// Greets each test with a number of its own. Closes the listener when no test has been connected for a while.
fn serve(listener: UnixListener, mut greeting: Value) -> Result<()> {
    listener.set_nonblocking(true)?;
    let is_open = |mut user: &UnixStream| user.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
    let (mut users, mut count, mut last_used) = (Vec::new(), 0, Instant::now());
    loop {
        while let Ok((mut user, _)) = listener.accept() {
            count += 1;
            greeting["number"] = json!(count);
            if writeln!(user, "{greeting}").and_then(|()| user.set_nonblocking(true)).is_ok() {
                users.push(user);
            }
        }
        users.retain(is_open);
        if !users.is_empty() {
            last_used = Instant::now();
        } else if last_used.elapsed() > IDLE_TIMEOUT {
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
