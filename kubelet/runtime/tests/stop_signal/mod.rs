//! A stop signal that arrives while PID 1 blocks it, as a shell does around each fork.

use kubelet_runtime::cri::{ContainerConfig, Mount, Runtime};

use crate::common::{Node, isolated, run, shell};

/// Blocks SIGTERM until it is pending, and then unblocks it. That discards it, unless an argument tells the program to
/// read it from a signalfd first. It exits with 7 if a later handler gets the signal.
const PROGRAM: &str = r#"
#include <signal.h>
#include <sys/signalfd.h>
#include <unistd.h>
static void end(int signal) { _exit(7); }
int main(int argc, char **argv) {
    sigset_t term, pending;
    sigemptyset(&term);
    sigaddset(&term, SIGTERM);
    sigprocmask(SIG_BLOCK, &term, 0);
    int fd = argc > 1 ? signalfd(-1, &term, 0) : -1;
    write(1, "blocked\n", 8);
    do { usleep(10000); sigpending(&pending); } while (!sigismember(&pending, SIGTERM));
    struct signalfd_siginfo info;
    if (argc > 1) read(fd, &info, sizeof info), close(fd);
    sigprocmask(SIG_UNBLOCK, &term, 0);
    write(1, "gone\n", 5);
    while (access("/test/proceed", F_OK)) usleep(10000);
    signal(SIGTERM, end);
    sleep(argc > 1 ? 1 : 60);
    return 0;
}
"#;

#[test]
#[ignore = "needs root, busybox"]
fn a_blocked_stop_signal_is_resent_only_if_it_is_then_discarded() {
    isolated(|| async {
        let node = Node::with_image().await;
        let sandbox = node.sandbox().await;
        let directory = tempfile::tempdir().unwrap();
        let host_path = directory.path().to_str().unwrap();
        let (source, proceed) = (format!("{host_path}/main.c"), format!("{host_path}/proceed"));
        std::fs::write(&source, PROGRAM).unwrap();
        run("cc", &["-static", "-o", &format!("{host_path}/main"), &source]);

        for (script, exit_code) in [("exec /test/main", 7), ("exec /test/main signalfd", 0)] {
            let mount = Mount { container_path: "/test".into(), host_path: host_path.into(), ..Mount::default() };
            let id = node.start_config(&sandbox, ContainerConfig { mounts: vec![mount], ..shell(script) }).await;
            node.logged(&id, "blocked\n").await;
            let observe = async {
                node.logged(&id, "gone\n").await;
                // Several of the runtime's polls. They run on this thread, so a slow machine delays both alike.
                for _ in 0..20 {
                    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                }
                std::fs::write(&proceed, "").unwrap();
            };
            let (stopped, ()) = tokio::join!(node.core.stop_container(&id, 30), observe);
            stopped.unwrap();
            assert_eq!(node.core.container_status(&id).await.unwrap().exit_code, exit_code, "{script}");
            std::fs::remove_file(&proceed).unwrap();
        }
        node.remove(&sandbox).await;
    });
}
