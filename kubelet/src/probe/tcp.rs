//! TCP probes: the port takes a connection, or not.

use std::time::Duration;

use tokio::net::TcpStream;

use super::Outcome;

pub async fn probe(host: &str, port: u16, timeout: Duration) -> Outcome {
    match tokio::time::timeout(timeout, TcpStream::connect((host, port))).await {
        Ok(Ok(_)) => Outcome::Success,
        Ok(Err(error)) => {
            let message = format!("dial tcp {}: {}", address(host, port), connect_error(&error));
            if is_node_fault(&error) { Outcome::Error(message) } else { Outcome::Failure(message) }
        }
        Err(_) => Outcome::Failure(format!("dial tcp {}: i/o timeout", address(host, port))),
    }
}

/// Whether the kubelet lacked the resources for a socket, which says nothing about the container.
pub(super) fn is_node_fault(error: &std::io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM | libc::ENOBUFS | libc::ENOSPC))
}

pub(super) fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// How the message of a probe ends when nothing listens on its port.
pub(super) const REFUSED: &str = "connect: connection refused";

/// A failed connect in the words that people know from upstream.
pub(super) fn connect_error(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => REFUSED.to_owned(),
        std::io::ErrorKind::HostUnreachable => "connect: no route to host".to_owned(),
        std::io::ErrorKind::NetworkUnreachable => "connect: network is unreachable".to_owned(),
        _ => format!("connect: {error}"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[tokio::test]
    async fn open_and_closed_ports() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        assert_eq!(probe("127.0.0.1", port, Duration::from_secs(5)).await, Outcome::Success);
        drop(listener);
        let want = format!("dial tcp 127.0.0.1:{port}: connect: connection refused");
        assert_eq!(probe("127.0.0.1", port, Duration::from_secs(5)).await, Outcome::Failure(want));
    }

    #[tokio::test]
    async fn a_lack_of_descriptors_is_not_the_containers_failure() {
        use nix::sys::resource::{Resource, getrlimit, setrlimit};
        const IS_CHILD: &str = "COX_TEST_WITHOUT_DESCRIPTORS";
        // The limit applies to the whole process, so the test runs again in its own.
        if std::env::var_os(IS_CHILD).is_none() {
            let mut child = std::process::Command::new(std::env::current_exe().unwrap());
            child.arg("a_lack_of_descriptors_is_not_the_containers_failure").env(IS_CHILD, "1");
            let output = child.output().unwrap();
            assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
            return;
        }
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (port, timeout) = (listener.local_addr().unwrap().port(), Duration::from_secs(5));
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, 0, hard).unwrap();
        let tcp = probe("127.0.0.1", port, timeout).await;
        let grpc = crate::probe::grpc::probe("127.0.0.1", port, "", timeout).await;
        setrlimit(Resource::RLIMIT_NOFILE, soft, hard).unwrap();
        assert!(matches!((&tcp, &grpc), (Outcome::Error(_), Outcome::Error(_))), "{tcp:?} {grpc:?}");
    }
}
