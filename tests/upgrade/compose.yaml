# The Compose App of `cargo xtask upgrade record-access` and `record-sleeping`. `.env` has each release's name.
# `access.rs` deploys this file again and expects the recorded objects, so do not change it.
services:
  web:
    image: notes:v1
    pull_policy: never
    entrypoint: [/programs/busybox, sleep, "100000"]
    stop_grace_period: 1s
    environment: {RELEASE: "${RELEASE}"}
    ports: ["7777:80"]
    volumes: ["data:/data", "programs:/programs:ro"]
volumes:
  data: {}
  # Compose Apps get no paths of the host, so busybox comes from a claim.
  programs: {external: true}
