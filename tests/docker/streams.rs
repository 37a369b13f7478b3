//! Attach, exec, logs, top and stats through the real Docker CLI, and through raw connections where it has no way.

mod files;
mod terminal;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use serde_json::Value;
use testkit::kubectl::PATIENCE as TIMEOUT;

use self::terminal::Terminal;
use crate::containers::Engine;

/// Prints the terminal's size once it is 40 by 120.
const AWAIT_RESIZE: &str = "until stty size | grep '^40'; do sleep 0.05; done\r";

/// `docker WORDS sh -c SCRIPT`.
fn shell(engine: &Engine, words: &str, script: &str) -> Command {
    engine.docker.command(&words.split_whitespace().chain(["sh", "-c", script]).collect::<Vec<_>>())
}

/// Runs a command with this input, and returns its exit code, stdout and stderr.
fn feed(mut command: Command, input: Vec<u8>) -> (Option<i32>, Vec<u8>, String) {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    std::thread::spawn(move || stdin.write_all(&input));
    let output = child.wait_with_output().unwrap();
    (output.status.code(), output.stdout, String::from_utf8(output.stderr).unwrap())
}

/// Sends a request without a body, and returns the connection after the response's header, with its status line.
fn request(engine: &Engine, line: &str) -> (BufReader<UnixStream>, String) {
    let command = engine.docker.command(&[]);
    let host = command.get_envs().find(|(name, _)| *name == "DOCKER_HOST").and_then(|(_, value)| value?.to_str());
    let mut stream = UnixStream::connect(host.unwrap().strip_prefix("unix://").unwrap()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "{line} HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n").unwrap();
    let mut reader = BufReader::new(stream);
    let header: Vec<_> = reader.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    (reader, header[0].clone())
}

fn read_rest(mut reader: BufReader<UnixStream>) -> Vec<u8> {
    let mut rest = Vec::new();
    reader.read_to_end(&mut rest).unwrap();
    rest
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn pipes_carry_every_byte_and_the_end_of_input() {
    let engine = Engine::start();
    engine.run("run -d --name app box");
    let input: Vec<u8> = (0..3_000_000u32).map(|number| (number % 251) as u8).collect();
    for words in ["run --rm -i --log-driver none box", "exec -i app"] {
        let (code, stdout, stderr) = feed(shell(&engine, words, "cat; echo done >&2; exit 3"), input.clone());
        assert_eq!((code, stdout == input, stderr.as_str()), (Some(3), true, "done\n"), "{words}");
        let unread = feed(shell(&engine, words, "echo early"), input.clone());
        assert_eq!(unread, (Some(0), b"early\n".to_vec(), String::new()), "{words}");
        let without_output = "exec >/dev/null 2>&1; test $(wc -c) = 3000000";
        assert_eq!(feed(shell(&engine, words, without_output), input.clone()).0, Some(0), "{words}");
    }

    engine.script("create --name raw -i -a stdin -a stdout box", "cat; echo -n end");
    let (connection, status) = request(&engine, "POST /containers/raw/attach?stream=1&stdin=1&stdout=1");
    assert_eq!(status, "HTTP/1.1 200 OK");
    connection.get_ref().shutdown(Shutdown::Write).unwrap();
    engine.run("start raw");
    let frame = b"\x01\0\0\0\0\0\0\x03end";
    assert_eq!(read_rest(connection), frame);
    engine.run("wait raw");
    assert_eq!(read_rest(request(&engine, "POST /containers/raw/attach?logs=1&stdout=1").0), frame);

    let (waiting, _) = request(&engine, "POST /containers/raw/attach?stream=1&stdout=1");
    engine.run("rm raw");
    assert_eq!(read_rest(waiting), b"");
}

#[test]
#[ignore = "needs root, busybox, docker, procps"]
fn terminals_resize_detach_and_attach_again() {
    let engine = Engine::start();
    let open = |words: &str| Terminal::run(engine.docker.command(&words.split_whitespace().collect::<Vec<_>>()));
    for words in ["run -it --name app -e PS1=ready> box sh", "exec -it -e PS1=ready> app sh"] {
        let mut terminal = open(words);
        terminal.expect("ready>");
        terminal.send("stty size; echo $TERM\r");
        terminal.expect("30 100\r\nxterm\r\n");
        terminal.send(AWAIT_RESIZE);
        terminal.resize(40, 120);
        terminal.send("\x10\x11");
        terminal.exit_code();
    }
    assert_eq!(engine.run("top app -o pid,comm").matches(" sh").count(), 2, "both shells keep running");

    let mut exec = open("exec -it app sh");
    exec.expect("ready>");
    exec.send("exit 5\r");
    assert_eq!(exec.exit_code(), Some(5));

    for (keys, code) in [("\x01x", 1), ("exit 6\r", 6)] {
        let mut terminal = open("attach --detach-keys ctrl-a,x app");
        terminal.send("echo $((6 * 7))\r");
        terminal.expect("42\r\n");
        terminal.send(keys);
        let exit_code = terminal.exit_code();
        // The CLI's code after a detach differs between its releases.
        assert!(exit_code == Some(code) || (code == 1 && exit_code == Some(0)), "{exit_code:?}");
    }
    assert!(engine.docker.run(&["logs", "app"]).unwrap().contains("\r\n30 100\r\nxterm\r\n"));
}

#[test]
#[ignore = "needs root, busybox, docker, procps"]
fn exec_takes_options_and_reports_failures() {
    let engine = Engine::start();
    engine.run("run -d --name app -e KEPT=1 -e SET=1 box");
    assert_eq!(
        engine.script("exec -u 7:8 -w /app -e SET=2 app", "echo $(id -u) $(id -g) $PWD $KEPT $SET"),
        "7 8 /app 1 2"
    );
    let capabilities = |words: &str| engine.run(&format!("{words} app grep CapEff /proc/self/status"));
    assert_ne!(capabilities("exec"), capabilities("exec --privileged"));
    for (words, code, message) in [
        ("app missing", 127, "executable file not found"),
        ("app /app/seed", 126, "permission denied"),
        ("-u ghost app true", 126, "unable to find user ghost"),
    ] {
        let output = engine.docker.program("docker").arg("exec").args(words.split(' ')).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.code() == Some(code) && text.contains(message), "{words}: {output:?}");
    }
    engine.script("exec -d app", "echo unread; echo detached > /file; sleep 1000");
    engine.wait_until("exec app cat /file", "detached");
    assert_eq!(engine.run("inspect -f {{.ExecIDs|len}} app"), "1");
    let events = engine.run(&format!("events --since 1 --until {} --format {{{{.Action}}}}", jiff::Timestamp::now()));
    assert!(events.contains("exec_create: cat /file\nexec_start: cat /file\nexec_die"), "{events}");

    let top = engine.run("top app");
    assert!(top.starts_with("UID") && top.contains("sleep 1000") && !top.contains("docker-engine"), "{top}");
    let (stats, _) = request(&engine, "GET /containers/app/stats?stream=0&one-shot=1");
    let stats: Value = serde_json::from_slice(&read_rest(stats)).unwrap();
    for pointer in ["/cpu_stats/cpu_usage/total_usage", "/memory_stats/usage", "/pids_stats/current"] {
        assert!(stats.pointer(pointer).and_then(Value::as_u64) > Some(0), "{pointer}: {stats}");
    }
    assert!(stats["networks"]["eth0"]["rx_bytes"].is_u64(), "{stats}");
    let lines = request(&engine, "GET /containers/app/stats").0.lines().map(Result::unwrap);
    // The other lines are the sizes of chunks.
    let mut samples = lines.filter(|line| line.starts_with('{')).map(|line| line.parse::<Value>().unwrap());
    let (first, second) = (samples.next().unwrap(), samples.next().unwrap());
    assert_eq!((&second["preread"], &second["precpu_stats"]), (&first["read"], &first["cpu_stats"]));
    engine.run("update -m 64m --memory-swap 64m app");
    assert!(engine.run("stats --no-stream --format {{.MemUsage}} app").ends_with("/ 64MiB"));

    engine.run("pause app");
    engine.fails("exec app true", 1, "is paused, unpause the container before exec");
    engine.run("kill app");
    engine.fails("exec app true", 1, "is not running");
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn logs_span_restarts_and_rotations() {
    let engine = Engine::start();
    engine.script("run --name app box", "echo out; echo -n err >&2");
    let between = jiff::Timestamp::now();
    engine.run("start -a app");
    let logs = |words: &str| {
        let output = engine.docker.program("docker").arg("logs").args(words.split(' ')).output().unwrap();
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
    };
    assert_eq!(logs("-f app"), ["out\nout\n", "errerr"]);
    for option in [format!("--since {between}"), format!("--until {between}"), "--tail 2".to_owned()] {
        assert_eq!(logs(&format!("{option} app")), ["out\n", "err"], "{option}");
    }
    let [stamped, _] = logs("-t --tail 2 app");
    assert!(stamped.strip_suffix(" out\n").unwrap().parse::<jiff::Timestamp>().unwrap() > between);

    // The follower is open before the output begins, and the files together hold all of it.
    let script = "echo ready; until [ -e /host/go ]; do sleep 0.05; done; seq 2000";
    let shared = engine.host.home().join("shared");
    let options = format!("--log-opt max-size=10k --log-opt max-file=20 -v {}:/host", shared.display());
    engine.script(&format!("run -d --name many {options} box"), script);
    let mut follower = engine.docker.command(&["logs", "-f", "many"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "ready");
    std::fs::write(shared.join("go"), "").unwrap();
    assert!(lines.eq((1..=2000).map(|number| number.to_string())));
    assert!(follower.wait().unwrap().success());

    engine.run("run --name few --log-opt max-size=1k --log-opt max-file=2 box seq 2000");
    let [rest, _] = logs("few");
    assert!(rest.ends_with("1999\n2000\n") && (20..=50).contains(&rest.lines().count()), "{rest}");
    engine.run("run --name none --log-driver none box true");
    engine.fails("logs none", 1, "configured logging driver does not support reading");
}
