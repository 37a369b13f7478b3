//! What an image policy adds to the start of a Pod whose signed image is on the node.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::Result;
use testkit::Image;
use testkit::net::run;
use testkit::registry::{ADDRESS, Registry};

use super::pod::{Pods, Step};
use crate::meter::Figure;
use crate::side::Target;

/// Rounds with and without the policy alternate, so that a drift of the machine affects both alike.
const ROUNDS: usize = 10;
const PODS_PER_ROUND: usize = 20;
const PAUSE: Duration = Duration::from_millis(20);

/// The difference of the median times from creating a Pod until it runs, in milliseconds.
pub async fn added_to_start(target: &Target) -> Result<Figure> {
    let cluster = target.own()?;
    let name = format!("{ADDRESS}/signed:1");
    let image = Image::named(&name).busybox()?.command(&["sh", "-c", "trap 'exit 0' TERM; sleep 100000 & wait"]);
    let registry = Registry::start(&cluster.network, cluster.home())?;
    registry.push(&cluster.network, &image, "signed:1", cluster.home())?;
    let (pair, private, public) = (
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        cluster.home().join("key"),
        cluster.home().join("pub"),
    );
    fs::write(&private, pair.serialize_pem())?;
    fs::write(&public, pair.public_key_pem())?;
    run(cluster.cox(&["image", "sign", &name]).arg("--key").arg(&private))?;
    let mut pods = Pods::new(target).await?;
    let mut times = [Vec::new(), Vec::new()];
    for round in 0..ROUNDS {
        if round % 2 == 0 {
            run(cluster.cox(&["trust", "add", "--name=bench", &name]).arg("--key").arg(&public))?;
        } else {
            run(&mut cluster.cox(&["trust", "remove", "bench"]))?;
        }
        for number in 0..PODS_PER_ROUND {
            let (pod, start) = (format!("pod-{round}-{number}"), Instant::now());
            pods.create_from(&pod, &format!("{name:?}")).await?;
            times[round % 2].push(pods.wait(&pod, Step::Running).await? - start);
            tokio::time::sleep(PAUSE).await;
            pods.delete(&pod).await?;
            pods.wait(&pod, Step::Gone).await?;
            tokio::time::sleep(PAUSE).await;
        }
    }
    let [with, without] = times.map(|mut times| {
        times.sort_unstable();
        times[times.len() / 2].as_secs_f64() * 1000.0
    });
    Ok(Figure::increase(without, with))
}
