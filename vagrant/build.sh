#!/bin/sh
# Builds this source tree into /tmp/shoal.deb on a Debian machine.
set -eu
cd "$(dirname "$0")/.."

export DEBIAN_FRONTEND=noninteractive PATH="$HOME/.cargo/bin:$PATH"
apt-get -qq update
apt-get -qq install -y build-essential ca-certificates curl git
if ! command -v rustup >/dev/null; then
    curl --proto =https -fsS -o /tmp/rustup-init.sh https://sh.rustup.rs
    # The first cargo command installs the toolchain of rust-toolchain.toml.
    sh /tmp/rustup-init.sh -y --no-modify-path --profile minimal --default-toolchain none
fi
# The settings of the release profile need less time and memory.
export CARGO_PROFILE_DIST_LTO=false CARGO_PROFILE_DIST_CODEGEN_UNITS=16 CARGO_PROFILE_DIST_DEBUG=false
SOURCE_DATE_EPOCH=$(date +%s) cargo xtask dist --arch "$(dpkg --print-architecture)"
install -m 644 target/dist/*.deb /tmp/shoal.deb
