//! A few rounds of the soak test, and the proof that each of its checks can fail.

#[test]
#[ignore = "long; needs root, 4 nodes, e2fsprogs, git, nft, openssl, python3"]
fn the_cluster_survives_rounds_of_faults_and_planted_bugs_are_found() {
    // The logs of a failed run stay there.
    let output = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("soak");
    std::fs::remove_dir_all(&output).ok();
    // A kill of the address's holder, a partition during a key rotation, and a power cut of all machines.
    let seeds = vec![10, 72, 9];
    // Other tests share the CPU, so this only ends a hang. `cargo xtask soak` holds the cluster to two minutes.
    let limit = std::time::Duration::from_mins(5);
    soak::run(&soak::Options {
        cox: super::COX.into(),
        seeds,
        output,
        resume: false,
        steady: None,
        plant: true,
        limit,
    })
    .unwrap();
}
