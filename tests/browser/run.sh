#!/usr/bin/env bash
# Runs a script of this folder against the example `incident`: `run.sh incident` or `run.sh screenshots [FOLDER]`.
# Needs chromium, and python3 with pip.
set -euo pipefail
cd "$(dirname "$0")/../.."

packages="$PWD/target/servers/playwright"
if [ ! -d "$packages" ]; then
    rm -rf "$packages.part"
    python3 -m pip install --quiet --disable-pip-version-check --target "$packages.part" "playwright==1.66.1"
    mv "$packages.part" "$packages"
fi
cargo build --quiet --workspace --example incident --locked
PYTHONPATH="$packages" exec python3 -B "tests/browser/${1:-incident}.py" "${@:2}"
