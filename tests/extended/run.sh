#!/usr/bin/env bash
# The extended tier. Runs all parts, or those that the arguments name.
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/common.sh

PARTS=(smoke lints docs features suite swarm topologies postgres servers oldest-rust)
tools="$PWD/target/test-tools"
valkey="$tools/valkey-9.1/bin/valkey-server"

# Repeats the tests of a lower tier that match the filters. A filter that matches nothing is an error.
rerun() { # rerun TIER FILTER...
    local names filter
    names=$(cargo test-standard --locked --quiet --test "$1" -- --list)
    for filter in "${@:2}"; do
        grep -qF -- "${filter#--skip=}" <<<"$names" || fail "no test of the $1 tier matches $filter: update $0"
    done
    cargo test-standard --locked --quiet --test "$1" -- "${@:2}"
}

# A few minutes of this tier, for every change. It needs nothing that the standard tier has not installed.
smoke() {
    step "no default features"
    cargo clippy --locked --quiet -p dtq --no-default-features -- -D warnings
    step "a failover on each topology"
    failures_last cargo test-extended --locked -- \
        a_running_task_is_settled_on_the_new_primary a_client_finds_the_successor a_failover_loses_only_tasks
    step "a swarm run on each store"
    cargo build-for-tests --bin swarm
    target/debug/swarm --store sqlite
    target/debug/swarm --store redis
}

lints() {
    step "Lua lints"
    luacheck --quiet dtq/src/store/redis
    step "licences, sources and duplicates of dependencies"
    "$tools/cargo-deny/bin/cargo-deny" --locked check licenses sources bans
    step "lints with all features, this tier and the tools"
    cargo clippy --locked --workspace --all-features --all-targets -- -D warnings
    cargo clippy --locked --workspace --all-features --test allocations --test extended -- -D warnings
    step "GitHub Actions workflow"
    "$tools/actionlint/bin/actionlint"
}

docs() {
    local log
    step "API documentation"
    # With an example, the dependencies have the same features as for the lints, and are not checked again.
    RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --all-features --lib --example hello --no-deps
    step "the book"
    log=$(MDBOOK_LOG=warn "$tools/mdbook/bin/mdbook" build 2>&1) && [ -z "$log" ] || fail "$log"
    step "links in the book"
    # The 404 page has absolute links, which depend on where the book is hosted.
    "$tools/lychee/bin/lychee" --offline --no-progress --include-fragments --exclude-path 404.html target/book
}

features() {
    local names feature
    names=$(sed -n '/^\[features\]/,/^\[/s/^\([a-z0-9_-]*\) = .*/\1/p' dtq/Cargo.toml)
    [ -n "$names" ] || fail "no features found in dtq/Cargo.toml: update $0"
    # Without a store or without `cli`, unused code is allowed. The combinations check the other cases.
    for feature in "" $names web,redis cli,sqlite; do
        step "only this feature: ${feature:-none}"
        CARGO_INCREMENTAL=0 cargo clippy --locked --quiet -p dtq --no-default-features --features "$feature" -- -D warnings
    done
    step "all features except subscribers"
    CARGO_INCREMENTAL=0 cargo clippy --locked --quiet -p dtq --no-default-features \
        --features "$(grep -vxE 'default|subscribers' <<<"$names" | paste -sd, -)" -- -D warnings
}

suite() {
    step "unit tests of the tools"
    cargo test --locked --workspace --features standard,web --bin bench --bin chaos --bin swarm
    step "failovers, browser, OpenAPI, packaging and deployment files"
    failures_last cargo test-extended --locked --no-fail-fast -- --skip instructions:: --skip chaos::
    # A few at a time. On an overloaded machine, workers wait longer for the lock of a SQLite file than their short leases last.
    step "chaos"
    failures_last cargo test-extended --locked --no-fail-fast -- chaos:: --test-threads 4
    # Alone, because a server under callgrind is slow enough without other tests beside it.
    step "instructions of the server"
    cargo test-extended --locked --quiet instructions:: -- --nocapture
}

swarm() {
    step "random features and faults, once on each store"
    cargo build-for-tests --bin swarm
    target/debug/swarm --runs 4
    # A new feature changes the plan of every seed, so these faults are named.
    step "a poison task, a step of the clock and a broken network"
    target/debug/swarm --runs 1 --store redis --features ordered-groups,on-failure,outbox --faults poison,clock-back,network
    step "two rounds of the soak test"
    target/debug/swarm --soak 2 --store sqlite
}

topologies() {
    step "the basic tier over Sentinel, with TLS and without functions"
    DTQ_TEST_TOPOLOGY=sentinel rerun basic ::redis::
    step "the basic tier on a Valkey cluster"
    DTQ_TEST_TOPOLOGY=cluster DTQ_TEST_SERVER="$valkey" rerun basic ::redis::
}

postgres() {
    step "the outbox on Postgres"
    DTQ_TEST_DATABASE=postgres cargo test-standard --locked --quiet --test outbox
}

on_server() ( # on_server PROGRAM BASIC_FILTER STANDARD_FILTER...
    export DTQ_TEST_SERVER="$1"
    step "$("$1" --version): ${*:2}"
    rerun basic "$2"
    rerun standard "${@:3}"
)

servers() {
    local version_dependent=(settlement:: redis_store::settings:: cli::)
    # `::redis::` leaves out the `redis_only` modules, which count function calls. Sharded channels need Redis 7.
    on_server "$tools/redis-6.2/bin/redis-server" ::redis:: "${version_dependent[@]}" --skip=::sharded_
    on_server "$valkey" ::redis "${version_dependent[@]}"
    # Newer systems install Redis 8, so every test that uses a server must pass on it.
    on_server "$tools/redis-8.6/bin/redis-server" ::redis --skip=sqlite --skip=exhaustive::
}

oldest-rust() (
    export PATH="$tools/oldest-rust/bin:$PATH" CARGO_TARGET_DIR="$PWD/target/oldest-rust"
    export CARGO_INCREMENTAL=0 RUSTFLAGS="-D unused"
    step "plain \`cargo test\` without a server, on $(rustc --version)"
    DTQ_TEST_SERVER=/nonexistent cargo test --locked --quiet
    step "all features on $(rustc --version)"
    cargo check --locked --quiet -p dtq --all-features
)

[ $# -gt 0 ] || set -- "${PARTS[@]}"
for part in "$@"; do
    [[ " ${PARTS[*]} " == *" $part "* ]] || fail "unknown part \"$part\": choose from ${PARTS[*]}"
done

step "requirements"
if [ "$*" = smoke ]; then need_redis; else tests/extended/install.sh; fi
for part in "$@"; do
    "$part"
done
step "passed: $*"
