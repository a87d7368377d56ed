#!/usr/bin/env bash
# Measures the CPU time of clean release builds of a program with one task, relative to the same program with River.
# Each argument is a set of dtq's features. Results: docs/reference/cargo-features.md.
#
#   tests/tools/compare/build-times/run.sh [FEATURE,FEATURE..]..
set -euo pipefail
programs=$(cd "$(dirname "$0")" && pwd)
repository=$(cd "$programs/../../../.." && pwd)
[ $# -gt 0 ] || set -- postgres postgres,cli sqlite,cli redis,cli default default,postgres,web

project=$(mktemp -d)
trap 'rm -rf "$project"' EXIT
cd "$project"
export CARGO_TARGET_DIR="$project/target"

# Prints the CPU time in seconds.
build() { # build PROGRAM DEPENDENCY
    local TIMEFORMAT='%0U %0S'
    rm -rf target Cargo.lock
    cat >Cargo.toml <<EOF
[package]
name = "program"
edition = "2024"

[[bin]]
name = "program"
path = "$programs/$1.rs"

[dependencies]
serde = { version = "1", features = ["derive"] }
tokio = { version = "1", features = ["macros", "rt-multi-thread", "signal"] }
$2
EOF
    cargo fetch --quiet || return
    { time cargo build --release --quiet 2>&3; } 3>&2 2>seconds || return
    awk '{ print $1 + $2 }' seconds
}

report() { # report TITLE SECONDS
    awk -v title="$1" -v seconds="$2" -v river="$river" -v bytes="$(wc -c <target/release/program)" \
        'BEGIN { printf "%-24s %5d s %5.1f times River %5.1f MB\n", title, seconds, seconds / river, bytes / 1e6 }'
}

river=$(build river 'riverqueue = "0.5"')
report River "$river"
for features in "$@"; do
    case ",$features," in
        *,cli,* | *,default,*) program=with_cli ;;
        *) program=embedded ;;
    esac
    seconds=$(build "$program" "dtq = { path = '$repository/dtq', default-features = false, features = ['${features//,/\', \'}'] }")
    report "$features" "$seconds"
done
