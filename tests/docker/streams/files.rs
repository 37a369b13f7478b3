//! `docker cp`, `export` and `diff`.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use crate::containers::Engine;

#[test]
#[ignore = "needs root, busybox, docker"]
fn files_are_copied_both_ways_whether_the_container_runs_or_not() {
    let engine = Engine::start();
    let home = engine.host.home();
    let read = |path: &str| fs::read_to_string(home.join(path)).unwrap();
    for directory in ["tree/sub", "outside", "shared"] {
        fs::create_dir_all(home.join(directory)).unwrap();
    }
    fs::write(home.join("tree/sub/tool"), "tool").unwrap();
    fs::set_permissions(home.join("tree/sub/tool"), fs::Permissions::from_mode(0o751)).unwrap();
    fs::write(home.join("outside/secret"), "host").unwrap();
    let (outside, shared) = (home.join("outside").display().to_string(), home.join("shared").display().to_string());
    let script =
        format!("ln -sfn {outside} /link; mkdir -p {outside}; echo -n box > /link/secret; echo up; sleep 1000");
    let nested = "-v shm:/dev/shm --tmpfs /scratch -v inner:/scratch/a/b";
    engine.script(&format!("run -d --name app -v data:/data -v {shared}:/ro:ro {nested} box"), &script);
    engine.wait_until("logs app", "up");

    for state in ["running", "stopped"] {
        engine.run(&format!("cp tree app:/app/{state}"));
        engine.run(&format!("cp tree/sub/tool app:/data/{state}"));
        engine.run(&format!("cp app:/app/{state}/. {state}"));
        assert_eq!(fs::metadata(home.join(state).join("sub/tool")).unwrap().mode() & 0o777, 0o751);
        engine.run(&format!("cp app:/data {state}"));
        assert_eq!(read(&format!("{state}/data/{state}")), "tool");
        for volume in ["/dev/shm", "/scratch/a/b"] {
            engine.run(&format!("cp tree/sub/tool app:{volume}/{state}"));
        }

        engine.run(&format!("cp app:/link/secret {state}"));
        assert_eq!(read(&format!("{state}/secret")), "box");
        engine.run("cp tree/sub/tool app:/link/");
        assert!(!home.join("outside/tool").exists());
        engine.run(&format!("cp app:/link {state}"));
        assert_eq!(fs::read_link(home.join(state).join("link")).unwrap(), Path::new(&outside));

        engine.fails("cp app:/missing .", 1, "Could not find the file /missing in container app");
        engine.fails("cp tree app:/ro", 1, "mounted volume is marked read-only");
        engine.fails("cp tree app:/dev", 1, "copying into the mount at /dev is not supported");
        engine.fails("cp tree/sub/tool app:/etc/hosts", 1, "device or resource busy");
        if state == "running" {
            engine.run("kill app");
        }
    }
    engine.run("cp app:/ whole");
    assert_eq!(read("whole/app/seed"), "from the image\n");
    engine.run("start app");
    engine.wait_until("logs app", "up\nup");
    assert_eq!(
        engine.run("exec app cat /app/running/sub/tool /app/stopped/sub/tool /data/stopped /link/tool"),
        "tool".repeat(4)
    );
    assert_eq!(engine.run("exec app cat /dev/shm/running /scratch/a/b/stopped"), "tooltool");
    fs::create_dir_all(home.join("clash/seed")).unwrap();
    engine.fails("cp clash/. app:/app", 1, "cannot overwrite non-directory");

    engine.run("create --name user -u 7:8 box stat -c %u:%g /tool");
    engine.run("cp -a tree/sub/tool user:/");
    assert_eq!(engine.run("start -a user"), "7:8");
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn diff_and_export_show_the_containers_own_files() {
    let engine = Engine::start();
    engine.script("run --name app -v /volume box", "rm -r /app /bin/vi; mkdir /app; touch /app/new /volume/hidden");
    assert_eq!(engine.run("diff app"), "C /app\nA /app/new\nD /app/seed\nC /bin\nD /bin/vi");
    engine.run("export -o c.tar app");
    let listing = testkit::net::run(engine.docker.program("tar").args(["tf", "c.tar"])).unwrap();
    let has = |name: &str| listing.lines().any(|line| line == name);
    assert!(has("app/new") && has("bin/sh") && has("proc/"), "{listing}");
    assert!(!has("app/seed") && !has("bin/vi") && !has("volume/hidden"), "{listing}");

    // The file is larger than the buffers, so the engine is still packing it when the container is removed.
    engine.script("run --name large box", "truncate -s 16M /a");
    let (export, _) = super::request(&engine, "GET /containers/large/export");
    engine.run("rm large");
    let mut connection = export.get_ref().try_clone().unwrap();
    assert!(!super::read_rest(export).ends_with(b"\r\n0\r\n\r\n"), "an incomplete archive ended without an error");
    connection.write_all(b"x").expect("the output ends at once, while the engine still accepts input");
}
