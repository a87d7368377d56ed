#!/usr/bin/env bash
# Installs what the tests need, then runs every check and every test. Exits 0 when all of them pass.
set -euo pipefail
cd "$(dirname "$0")"

step() { printf '\n== %s (after %d s)\n' "$*" "$SECONDS"; }

as_root() { if [ "$(id -u)" -eq 0 ]; then "$@"; else sudo "$@"; fi; }

# The tests start their own servers on loopback, with a clock they can move: a shim built with the system's C compiler.
need() { # need COMMAND PACKAGE
    command -v "$1" >/dev/null 2>&1 && return
    command -v apt-get >/dev/null 2>&1 || { echo "test.sh: please install $2 (for $1)" >&2; exit 1; }
    export DEBIAN_FRONTEND=noninteractive
    as_root apt-get update -qq
    as_root apt-get install -y -qq --no-install-recommends "$2"
}

step "what the tests need"
need redis-server redis-server
need openssl openssl
need cc gcc
need luacheck lua-check
need chromium chromium
need python3 python3
need systemd-analyze systemd
python3 -m pip --version >/dev/null 2>&1 || need pip3 python3-pip
if ! command -v promtool >/dev/null 2>&1; then
    # Unpacked and not installed, because the package would start a server.
    command -v apt-get >/dev/null 2>&1 || { echo "test.sh: please install prometheus (for promtool)" >&2; exit 1; }
    unpacked="$PWD/target/prometheus"
    if [ ! -x "$unpacked/usr/bin/promtool" ]; then
        as_root apt-get update -qq
        # Since Debian 13, promtool has a package of its own.
        package=$(apt-cache pkgnames promtool | grep -x promtool || echo prometheus)
        mkdir -p "$unpacked"
        (cd "$unpacked" && apt-get download -qq "$package" && dpkg-deb -x ./*.deb . && rm ./*.deb)
    fi
    export PATH="$unpacked/usr/bin:$PATH"
fi
redis-server --version
./tests/fetch-servers.sh

# Most tests wait for leases, processes and servers: more of them than cores may run at once.
export RUST_TEST_THREADS="${RUST_TEST_THREADS:-6}"
export RUSTDOCFLAGS="${RUSTDOCFLAGS:-} -D warnings"

step "format"
cargo fmt --all --check

step "lints"
luacheck --quiet dtq/src/store/redis/lua
cargo clippy --workspace --all-targets --all-features --locked -- -D warnings
cargo clippy -p dtq --locked -- -D warnings # without the feature web
cargo clippy -p dtq --no-default-features --features redis --locked -- -D warnings

step "examples"
cargo build --workspace --examples --bins --locked

step "unit, conformance and end-to-end tests"
cargo test --workspace --lib --bins --tests --locked

step "the dashboard in a browser"
./tests/browser/run.sh incident

step "doc tests"
cargo test --workspace --doc --locked

step "documentation"
# With an example, the dependencies have the same features as for the lints, and are not checked again.
cargo doc --workspace --lib --example quickstart --no-deps --all-features --locked

step "all checks passed"
