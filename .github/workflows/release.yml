# Publishes the release of a tag vVERSION. See "Releases" in docs/CONTRIBUTING.md for the signing key.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  DOWNLOADS: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}

jobs:
  ci:
    uses: ./.github/workflows/ci.yml
    with:
      long: true

  advisories:
    uses: ./.github/workflows/advisories.yml

  # A job of its own, so that the benchmarks' programs are not installed beside the signing key.
  amd64:
    runs-on: ubuntu-24.04
    # The training for profile-guided optimization starts clusters. See ci.yml for what they need.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --cgroupns=host
      volumes: [/tmp, /var/tmp, "/lib/modules:/lib/modules:ro"]
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - name: Build
        run: |
          git config --global safe.directory "$PWD"
          scripts/install bench
          cargo xtask dist --pgo
      - uses: actions/upload-artifact@v7
        with:
          name: amd64
          path: target/pgo/cox
          if-no-files-found: error

  macos-client:
    runs-on: macos-15
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Build
        run: |
          rustup toolchain install 1.100 --profile minimal
          cargo +1.100 build --locked --release --package ctl-cli --bin cox-client
          target/release/cox-client --version
      - uses: actions/upload-artifact@v7
        with:
          name: macos-client
          path: target/release/cox-client
          if-no-files-found: error

  build:
    needs: [amd64, macos-client]
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    environment: release
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Check the tag and the key
        env:
          HAS_KEY: ${{ secrets.RELEASE_KEY != '' }}
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
          [ "$GITHUB_REF_NAME" = "v$version" ] || { echo "::error::Cargo.toml needs the tag v$version"; exit 1; }
          [ "$HAS_KEY" = true ] || { echo "::error::The environment release has no secret RELEASE_KEY"; exit 1; }
      # For the images' docker-compose, helm, kustomize and sops.
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
          micromamba-binary-path: /opt/micromamba/micromamba
      - name: Install the tools
        run: |
          git config --global safe.directory "$PWD"
          echo /opt/micromamba >>"$GITHUB_PATH"
          dpkg --add-architecture arm64
          apt-get update
          apt-get install --yes --no-install-recommends libc6-dev libseccomp-dev openssh-client \
            gcc-aarch64-linux-gnu libc6-dev-arm64-cross libc6-dev:arm64 libseccomp-dev:arm64 qemu-user
          rustup target add aarch64-unknown-linux-gnu
      # A step of its own, so that no build script has the key in its environment.
      - name: Build
        run: cargo xtask dist --arch arm64
      - uses: actions/download-artifact@v8
        with:
          name: amd64
          path: target/pgo
      - uses: actions/download-artifact@v8
        with:
          name: macos-client
          path: target/macos-client
      - name: Pack and sign
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
        run: |
          key=$(mktemp)
          trap 'rm -f "$key"' EXIT
          printenv RELEASE_KEY >"$key"
          unset RELEASE_KEY
          chmod +x target/pgo/cox
          target/debug/xtask release --key "$key" --url "$DOWNLOADS" --out target/publish \
            --binary target/pgo/cox --binary target/aarch64-unknown-linux-gnu/packaged/cox \
            --client target/macos-client/cox-client
      - name: Install the release
        run: sh target/publish/install.sh --from target/publish
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/publish
          if-no-files-found: error

  # The only job that may write. It runs none of the project's code.
  publish:
    needs: [ci, advisories, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: release
      - name: Push the image
        env:
          GH_TOKEN: ${{ github.token }}
          REGISTRY: ghcr.io
        run: |
          image=$REGISTRY/${GITHUB_REPOSITORY,,}
          version=${GITHUB_REF_NAME#v}
          printenv GH_TOKEN | docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin
          # The digests stay those in the signed files.
          for arch in amd64 arm64; do
            skopeo copy --preserve-digests "oci-archive:release/coxswain-$version-image-$arch.tar:$version" \
              "docker://$image:$version-$arch"
          done
          docker buildx imagetools create --tag "$image:$version" --tag "$image:latest" "$image:$version"-{amd64,arm64}
          echo "IMAGE=$image:$version" >>"$GITHUB_ENV"
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          repository=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY
          cat >notes.md <<NOTES
          Read the [changelog]($repository/blob/$GITHUB_REF_NAME/CHANGELOG.md) before you upgrade. To install:

              curl -fsSL $DOWNLOADS/install.sh | sh

          To run it in a container:

              docker run -d --privileged --name cox -p 127.0.0.1:6443:6443 -p 127.0.0.1:80:80 -v cox:/var/lib/cox $IMAGE
          NOTES
          gh release create "$GITHUB_REF_NAME" release/* --repo "$repository" --verify-tag \
            --title "Coxswain ${GITHUB_REF_NAME#v}" --notes-file notes.md
