#!/usr/bin/env bash
# Compares dtq with other libraries, and optionally with another commit of dtq. See README.md in this folder.
#
#   tests/tools/compare/run.sh [--baseline COMMIT] [features] [--help | OPTION..]
set -euo pipefail
cd "$(dirname "$0")/../../.."
source tests/common.sh
# Without --store, the feature benchmark uses all stores.
if [[ "$*" == *postgres* || ("$*" == *features* && "$*" != *--store* && "$*" != *--help*) ]]; then
    need_postgres
fi

crate=tests/tools/compare
export CARGO_TARGET_DIR="$PWD/target/compare"

if [ "${1:-}" = --baseline ]; then
    # Build this crate in the sources of that commit.
    commit=$(git rev-parse --short "${2:?--baseline needs a commit}")
    sources="$CARGO_TARGET_DIR/commits/$commit"
    mkdir -p "$sources/tests/tools/bench"
    git archive "$commit" | tar -x -C "$sources"
    cp -Rp "$crate" "$sources/tests/tools/"
    cp -p tests/tools/bench/slow_line.rs "$sources/tests/tools/bench/"
    cargo build --release --manifest-path "$sources/$crate/Cargo.toml"
    cp "$CARGO_TARGET_DIR/release/"{compare,commands} "$sources/"
    set -- "${@:3}" --baseline-program "$sources/compare"
fi
cargo build --release --manifest-path "$crate/Cargo.toml"
"$CARGO_TARGET_DIR/release/compare" "$@"
