//! What COPY, ADD and WORKDIR put into an image, and what they must not read or write.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex};

use kubelet_runtime::images::digest_of;
use nix::sched::{CloneFlags, setns};

use crate::build_support::{Node, succeeded};

/// Builds all cases in one image. Each has its own directory, which `@` stands for, and the tree expected in it.
fn check(node: &Node, start: &str, cases: &[(&str, &str)]) -> String {
    let steps = cases.iter().enumerate().map(|(number, case)| case.0.replace('@', &format!("/{number}")) + "\n");
    let built = node.build(&format!("{start}\n{}", steps.collect::<String>()), &[]);
    for (number, (instructions, expected)) in cases.iter().enumerate() {
        assert_eq!(node.tree(&built.id, &number.to_string()), *expected, "{instructions}");
    }
    built.id
}

#[test]
#[ignore = "needs root, busybox"]
fn copy_follows_the_rules_of_docker() {
    let node = Node::new();
    for (path, content) in [("a.txt", "a"), ("b.txt", "b"), ("dir/x", "x"), ("dir/sub/y.go", "y"), ("log/keep", "k")] {
        node.write(path, content);
    }
    for path in ["log/drop", "dir/sub/z.key", "private/key"] {
        node.write(path, "ignored");
    }
    node.write(".dockerignore", "log\n!log/keep\n**/*.key\nprivate\n");
    node.shell(
        "chmod 700 dir; chown -R 7:8 dir; ln -s dir to-dir; ln -s /a.txt absolute; ln -s ../../../b.txt up
         mkdir links special; ln -s real links/alias; ln -s /nowhere links/dangling; mkdir links/real
         echo s > special/one; chmod 4755 special/one; ln special/one special/two; mkfifo special/pipe",
    );
    let start = "FROM scratch AS owned\nCOPY --chown=5:6 dir /owned/\nFROM shell:dev";
    let id = check(
        &node,
        start,
        &[
            ("COPY a.txt @/renamed", "renamed=a"),
            ("COPY a.txt b.txt @/d/", "d/ d/a.txt=a d/b.txt=b"),
            ("WORKDIR @/w\nCOPY a.txt .\nCOPY b.txt @/w\nCOPY b.txt ../up", "up=b w/ w/a.txt=a w/b.txt=b"),
            ("COPY dir @/new", "new/ new/sub/ new/sub/y.go=y new/x=x"),
            ("COPY *.txt nothing* d?r/s[u]b @/", "a.txt=a b.txt=b y.go=y"),
            ("COPY to-dir absolute up ../../a.txt @/", "a.txt=a absolute=a sub/ sub/y.go=y up=b x=x"),
            ("COPY links @/\nCOPY a.txt @/alias/", "alias->real dangling->/nowhere real/ real/a.txt=a"),
            ("COPY log @/", "keep=k"),
            ("COPY special @/", "one=s[4755] pipe| two=s[4755]"),
            ("COPY --chown=nobody --chmod=750 a.txt @/d/", "d/[750][65534:65534] d/a.txt=a[750][65534:65534]"),
            ("COPY --chown=3 --chmod=g+w,o=X dir/sub @/d", "d/[3:3] d/y.go=y[660][3:3]"),
            ("COPY --from=owned /owned/s* @/", "y.go=y[5:6]"),
            ("COPY --from=shell:dev /etc/group @/", "group=root:x:0:\nnobody:x:65534:"),
            ("COPY --parents **/*.go a.txt @/", "a.txt=a dir/[700] dir/sub/ dir/sub/y.go=y"),
            ("COPY --parents dir/./sub @/", "sub/ sub/y.go=y"),
            ("COPY --exclude=sub dir @/", "x=x"),
            ("COPY --link a.txt @/", "a.txt=a"),
            ("COPY <<one <<two @/\n1\none\n2\ntwo", "one=1 two=2"),
            ("WORKDIR @/root\nUSER nobody\nWORKDIR a/b", "root/ root/a/[65534:65534] root/a/b/[65534:65534]"),
        ],
    );
    let view = node.view(&id);
    let stat = |path: &str| fs::metadata(view.path().join(path)).unwrap();
    assert_eq!(stat("8/one").ino(), stat("8/two").ino());
    assert_eq!(stat("0/renamed").mtime(), fs::metadata(node.context.join("a.txt")).unwrap().mtime());

    let outside = node.cluster.home().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "outside").unwrap();
    let outside = outside.display();
    node.shell(&format!(
        "ln -s {outside} escape; ln -s ../outside/file relative; ln -s private/key to-ignored; ln -s loop loop
         mkdir trap; ln -s {outside} trap/door"
    ));
    for (instructions, expected) in [
        ("COPY missing /", "Dockerfile:2: COPY missing /: \"/missing\": not found"),
        ("COPY ../outside/file /", "\"/outside/file\": not found"),
        ("COPY escape/file /", "not found"),
        ("COPY escape/* /", "not found"),
        ("COPY relative /", "not found"),
        ("COPY private/key /", ".dockerignore excludes it"),
        ("COPY to-ignored /", ".dockerignore excludes it"),
        ("COPY --parents private/key /", ".dockerignore excludes it"),
        ("RUN --mount=source=escape,target=/m true", "not found"),
        ("COPY loop /", "Too many levels of symbolic links"),
        ("COPY --chown=ghost a.txt /", "unable to find user ghost"),
        ("COPY a.txt /etc/passwd/x", "\"/etc/passwd\" is not a directory"),
        ("COPY a.txt /d/sub\nCOPY dir /d", "cannot copy a directory to a non-directory"),
    ] {
        let error = node.fail(&format!("FROM shell:dev\n{instructions}\n"), &[]);
        assert!(error.contains(expected), "{instructions}: {error}");
    }
    let built = node.build("FROM scratch\nCOPY trap /\nCOPY a.txt /door/file\n", &[]);
    assert_eq!(node.read(&built.id, &format!(".{outside}/file")), "a");
    assert_eq!(fs::read_to_string(format!("{outside}/file")).unwrap(), "outside");
}

/// `printf 'x\n' > x; tar c x`, compressed by bzip2 and by xz, which CI machines may lack.
const BZIP2: &str = "\
    QlpoOTFBWSZTWRpvI78AADZ7hMmQAEBAAFWAAADgAJ5AAACACCAAVDUMgADTQMqfokaY0mjIfZ9o7ORNiSLxMRXncRsAEBVNlJyT\
    hiFemDsHkQzMIEPimFV/msZ8XckU4UJAabyO/A==";
const XZ: &str = "\
    /Td6WFoAAATm1rRGAgAhAQwAAACPmEGc4Af/AENdADwAM1AYaImC7aeAafrabh37Vt2UdoI4kRZla7+8GPlvpz2dcpHjockJLb4+\
    +x5RTwBLTaP9/ZP+zCQfzXRTCx4COAAAAIyq45QjoYPDAAFfgBAAAADyiXLfscRn+wIAAAAABFla";

/// Serves `content` in the node's network, with its digest as the ETag. Returns the URL and the statuses sent so far.
fn serve(node: &Node, content: &Arc<Mutex<String>>) -> (String, Arc<Mutex<Vec<u16>>>) {
    let namespace = node.cluster.network.open().unwrap();
    let bind = move || setns(namespace, CloneFlags::CLONE_NEWNET).map(|()| TcpListener::bind("127.0.0.1:0"));
    let listener = std::thread::spawn(bind).join().unwrap().unwrap().unwrap();
    let (url, statuses) = (format!("http://{}", listener.local_addr().unwrap()), Arc::new(Mutex::new(Vec::new())));
    let (content, log) = (Arc::clone(content), Arc::clone(&statuses));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().take(100) {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let request: String = lines.take_while(|line| !line.is_empty()).collect();
            let content = content.lock().unwrap().clone();
            let tag = digest_of(content.as_bytes());
            let (status, body) = match () {
                () if request.contains("/missing") => (404, ""),
                () if request.contains(&tag) => (304, ""),
                () => (200, content.as_str()),
            };
            log.lock().unwrap().push(status);
            let headers = format!("etag: \"{tag}\"\r\ncontent-length: {}\r\nconnection: close", body.len());
            write!(stream, "HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}").unwrap();
        }
    });
    (url, statuses)
}

#[test]
#[ignore = "needs root, busybox"]
fn add_unpacks_archives_and_downloads_urls() {
    let node = Node::new();
    let outside = node.cluster.home().join("outside");
    fs::create_dir(&outside).unwrap();
    node.shell(&format!(
        "mkdir -p t/d; echo f > t/d/f; ln t/d/f t/hard; ln -s d/f t/soft; chown 5:6 t/d/f; chmod 750 t/d
         tar cf plain.tar -C t .; gzip -c plain.tar > archive; echo text > fake.tar.gz
         echo {BZIP2} | base64 -d > x.bz2; echo {XZ} | base64 -d > x.xz
         ln -s {} out; echo e > e; tar cf trap.tar out; tar rf trap.tar --transform s,e,out/e, e
         tar cPf dots.tar --transform s,e,../e, e; head -c 1025 trap.tar > cut.tar",
        outside.display()
    ));
    let plain = fs::read(node.context.join("plain.tar")).unwrap();
    fs::write(node.context.join("x.zst"), zstd::encode_all(&plain[..], 1).unwrap()).unwrap();
    let unpacked = "d/[750] d/f=f[5:6] hard=f[5:6] soft->d/f";
    check(
        &node,
        "FROM scratch",
        &[
            ("ADD plain.tar @", unpacked),
            ("ADD archive @/", unpacked),
            ("COPY e @/soft\nADD x.zst @/", unpacked),
            ("ADD x.bz2 @/", "x=x"),
            ("ADD --chown=1:2 x.xz @/", "x=x[1:2]"),
            ("ADD fake.tar.gz @/", "fake.tar.gz=text"),
        ],
    );
    let built = node.build("FROM scratch\nADD trap.tar /in\nCOPY plain.tar /\n", &[]);
    assert_eq!(node.read(&built.id, &format!("in{}/e", outside.display())), "e\n");
    assert_eq!(fs::read(node.view(&built.id).path().join("plain.tar")).unwrap(), plain);
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
    assert!(node.fail("FROM scratch\nADD dots.tar /in\n", &[]).contains("the path leaves the destination"));
    assert!(node.fail("FROM scratch\nADD cut.tar /in\n", &[]).contains("unpack cut.tar: extract \"out/e\""));

    let content = Arc::new(Mutex::new("one".to_owned()));
    let (url, statuses) = serve(&node, &content);
    let sum = digest_of(b"one");
    let dockerfile = format!("FROM scratch\nADD --checksum={sum} {url}/a /pinned\nADD {url}/b?query /d/\n");
    let first = node.build(&dockerfile, &[]);
    assert_eq!(node.tree(&first.id, ""), "d/ d/b=one[600] pinned=one[600]");
    assert_eq!(node.build(&dockerfile, &[]).id, first.id);
    *content.lock().unwrap() = "two".to_owned();
    assert_eq!(node.tree(&node.build(&dockerfile, &[]).id, ""), "d/ d/b=two[600] pinned=one[600]");
    assert_eq!(*statuses.lock().unwrap(), [200, 200, 304, 200]);
    let mut without_authorities = node.command(&dockerfile, &[]);
    succeeded(without_authorities.env("SSL_CERT_FILE", "/dev/null").env("SSL_CERT_DIR", &outside).output().unwrap());
    assert!(node.fail(&dockerfile, &["--no-cache"]).contains("digest mismatch"));
    assert!(node.fail(&format!("FROM scratch\nADD {url}/missing /\n"), &[]).contains("404"));
}
