#!/usr/bin/env bash
# Checks that dtq works on this machine. `.ci/run` is the full gate; CONTRIBUTING.md describes the tiers.
set -euo pipefail
cd "$(dirname "$0")"
source tests/common.sh

USAGE="usage: ./test.sh [extended [PART..]]; CONTRIBUTING.md shows how to run a single test"
case "${1:-}" in
    "") ;;
    extended) exec tests/extended/run.sh "${@:2}" ;;
    -h | --help) echo "$USAGE"; exit ;;
    *) fail "$USAGE" ;;
esac

echo "On two cores, this takes about 15 minutes the first time, and 4 minutes after that."
need_redis
need_postgres

log=$(mktemp)
trap 'rm "$log"' EXIT
passed=0

# Shows the output only if something fails.
check() { # check TITLE CARGO_OPTION...
    local began=$SECONDS
    printf '%s ... ' "$1"
    cargo test-standard --locked --no-fail-fast "${@:2}" -- --quiet >"$log" 2>&1 ||
        fail "FAILED"$'\n'"$(grep -v '^ *Compiling ' "$log")"$'\n'"To repeat this step: cargo test-standard ${*:2}"
    passed=$((passed + $(awk '/^test result:/ { sum += $4 } END { print sum + 0 }' "$log")))
    echo "ok ($((SECONDS - began)) s)"
}

check "building, which takes most of the time" --no-run --lib --test pass --test ui --test test_app --test conformance
check "unit tests" --lib
check "macros" --test pass --test ui
check "test kit" --test test_app
# These tests hardly wait, and each thread needs its own Postgres database and Redis server, so fewer threads are faster.
threads=$((2 * $(getconf _NPROCESSORS_ONLN)))
RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((threads < 16 ? threads : 16))} \
    check "conformance on SQLite, Postgres and Redis" --test conformance
echo "$passed tests passed"
