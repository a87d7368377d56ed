#!/usr/bin/env bash
# Runs the standard tier. Pass `extended` for the extended tier. CONTRIBUTING.md describes the tiers.
set -euo pipefail
cd "$(dirname "$0")"
source tests/common.sh

USAGE="usage: ./test.sh [extended [PART..]]; to run a single test: cargo test-standard NAME"
case "${1:-}" in
    "") ;;
    extended) exec tests/extended/run.sh "${@:2}" ;;
    -h | --help) echo "$USAGE"; exit ;;
    *) fail "$USAGE" ;;
esac

step "requirements"
need_redis
need_postgres

step "format"
cargo fmt --all --check

step "lints"
# `pass` covers the code that the macros generate. The extended tier also lints the other tests and the examples.
cargo clippy --locked --workspace --exclude dtq-tools --features standard,web --lib --bins --test pass -- -D warnings

step "build"
cargo test-standard --locked --no-run
cargo build-programs --locked

step "tests"
# The checks that all stores share take several minutes on Postgres, so the extended tier runs them there.
on_postgres=(--skip ::postgres:: --skip postgres_follows_the_model)
simulator=$(cargo test-standard --locked --quiet --test simulator -- --list | sed -n 's/\(.*\): test$/--skip=\1/p')
failures_last cargo test-standard --locked --no-fail-fast -- "${on_postgres[@]}" $simulator

# Scenarios in real time mostly wait, so the doc tests are compiled meanwhile.
step "the simulator and doc tests"
log=$(mktemp)
trap 'rm "$log"' EXIT
cargo test-standard --locked --doc >"$log" 2>&1 &
doc_tests=$!
status=0
cargo test-standard --locked --test simulator || status=$?
wait "$doc_tests" || fail "$(cat "$log")"
grep '^test result' "$log"
[ "$status" -eq 0 ] || fail "the simulator failed"

step "the standard tier passed"
