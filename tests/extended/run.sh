#!/usr/bin/env bash
# The extended tier. Runs all parts, or those that the arguments name. CONTRIBUTING.md says which part a change needs.
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/common.sh
export DTQ_TEST_SIZE=full

PARTS=(lints docs api features packaging tools costs bounds full-sizes models fuzz simulator swarm topologies postgres
    postgres-outbox postgres-servers pgbouncer servers upgrades released-examples oldest-dependencies windows)
# The programs of the basic tier that run on each store.
BASIC=conformance,runtime,workflows
installed="$PWD/target/test-tools"
valkey="$installed/valkey-9.1/bin/valkey-server"

lints() {
    step "Lua lints"
    luacheck --quiet dtq/crates/dtq-redis/src
    step "licences, sources and duplicates of dependencies"
    "$installed/cargo-deny/bin/cargo-deny" --locked check licenses sources bans
    step "lints with all features, this tier and the tools"
    cargo clippy --locked --workspace --all-features --all-targets -- -D warnings
    cargo clippy --locked --workspace --all-features --test allocations --test extended -- -D warnings
    step "GitHub Actions workflow"
    "$installed/actionlint/bin/actionlint"
}

docs() {
    local log
    step "API documentation"
    # With an example, the dependencies have the same features as for the lints, and are not checked again.
    RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --all-features --lib --example hello --no-deps
    step "the book"
    log=$(MDBOOK_LOG=warn "$installed/mdbook/bin/mdbook" build 2>&1) && [ -z "$log" ] || fail "$log"
    step "links in the book"
    # The 404 page has absolute links, which depend on where the book is hosted.
    "$installed/lychee/bin/lychee" --offline --no-progress --include-fragments --exclude-path 404.html target/book
}

# The format of rustdoc's JSON changes between releases. Update this version together with cargo-public-api in install.sh.
API_RUST=1.100.1

api() (
    local json="${CARGO_TARGET_DIR:-target}/doc" listing
    step "the public API"
    [[ $(rustc --version) == "rustc $API_RUST "* ]] || export RUSTUP_TOOLCHAIN=$API_RUST
    RUSTDOC="$PWD/tests/extended/api/rustdoc" RUSTDOCFLAGS="-Z unstable-options --output-format json --document-hidden-items" \
        cargo doc --locked --quiet --workspace --all-features --lib --example hello --no-deps
    listing=$(python3 tests/extended/api/listing.py "$installed/cargo-public-api/bin/cargo-public-api" "$json")
    [ -z "${UPDATE_EXPECT:-}" ] || echo "$listing" >dtq/public-api.txt
    diff -u dtq/public-api.txt - <<<"$listing" ||
        fail "the public API has changed. If that is intended, run: UPDATE_EXPECT=1 ./test.sh extended api"
)

# Each feature is in two sets that have no other feature in common, so code that needs another feature without enabling it
# fails in one of them. For `subscribers`, the second set is the default features, which `cargo test` builds.
FEATURE_SETS=(
    cli,linkme,outbox
    cli,sqlite,time-zones
    web,encryption,failpoints
    web,tls,anyhow,task-log
    tls,encryption,time-zones
    simulation,anyhow,outbox
    subscribers,linkme,failpoints
    simulation,redis,test-util
    sqlite
    axum
    postgres
    postgres,cli,test-util,axum
)

features() {
    local names name set
    names=$(sed -n '/^\[features\]/,/^\[/s/^\([a-z0-9_-]*\) = .*/\1/p' dtq/Cargo.toml | grep -vx default) ||
        fail "no features found in dtq/Cargo.toml: update $0"
    for name in $names; do
        [[ " ${FEATURE_SETS[*]} " =~ [\ ,]${name}[\ ,] ]] || fail "add the $name feature to FEATURE_SETS in $0"
    done
    for set in "" "${FEATURE_SETS[@]}" "$(grep -vx subscribers <<<"$names" | paste -sd, -)"; do
        lint_with "$set"
    done
}

packaging() {
    step "the packaged crates in other programs"
    run_tests extended packaging::
}

# Also runs every test of tests/extended that no other part names.
tools() {
    step "unit tests of the benchmarks"
    cargo test --locked --quiet --workspace --features standard,web --bin bench

    step "a short benchmark on each store"
    need_postgres
    cargo build --locked --quiet --profile test --workspace --features standard,web --bin bench --example hello
    for store in sqlite postgres redis; do
        "${CARGO_TARGET_DIR:-target}/debug/bench" --store "$store" --phase single,batch,fleet --tasks 300
        "${CARGO_TARGET_DIR:-target}/debug/bench" --store "$store" --profile drain --tasks 300
    done
    step "browser, OpenAPI, deployment files and programs in other languages"
    cargo build-programs --locked
    # Each browser has several processes, so fewer tests run at once.
    RUST_TEST_THREADS=5 run_tests extended \
        --skip=packaging:: --skip=instructions:: --skip=topologies:: --skip=outbox:: --skip=many_ --skip=upgrades::
}

costs() {
    step "allocations"
    cargo test-standard --locked --quiet --test allocations
    step "instructions of the server"
    run_tests extended instructions:: --nocapture
}

# Unlike the tests, this needs a machine that has nothing else to do.
bounds() {
    local status=0
    step "bounds on real time"
    need_postgres
    cargo build --locked --quiet --profile test --workspace --features standard,web --bin bench --example hello
    for store in sqlite postgres redis; do
        "${CARGO_TARGET_DIR:-target}/debug/bench" --store "$store" --phase bounds || status=$?
    done
    return $status
}

# `postgres` and `models` cover the tests that are skipped here.
full-sizes() {
    step "the slow tests of the gate at their full sizes"
    cargo build-programs --locked
    # As in the gate: more threads would only bring each test closer to its time limit.
    RUST_TEST_THREADS=6 run_tests conformance,workflows
    RUST_TEST_THREADS=8 run_tests runtime,standard,transactions --skip=::postgres:: --skip=::simulated:: --skip=follows_the_model
    step "100,000 schedules on each store"
    run_tests extended many_schedules:: --nocapture
    step "1,000 watchers on each store"
    run_tests extended many_watchers:: --nocapture
}

models() {
    step "more random operations on each store"
    DTQ_TEST_CASES=250 run_tests standard follows_the_model
    step "more seeds on simulated time"
    DTQ_TEST_CASES=20 run_tests "$BASIC" ::simulated::
    DTQ_TEST_CASES=300 run_tests runtime period_histories::
}

fuzz() {
    step "more damaged data"
    DTQ_TEST_CASES=50 run_tests standard damaged_data::
    DTQ_TEST_CASES=50 run_tests outbox a_damaged_row_spoils_only_itself
    step "more hostile HTTP bodies"
    DTQ_TEST_CASES=30 run_tests standard web::fuzz
    step "more random values on each store"
    DTQ_TEST_CASES=1000 run_tests runtime ::random_values_
}

simulator() {
    step "generated scenarios on simulated time"
    DTQ_TEST_CASES=5000 cargo simulate --locked --quiet generated_scenarios -- --nocapture
    step "generated workflows with inline steps"
    DTQ_TEST_CASES=500 cargo simulate --locked --quiet -- --exact generated_inline_steps_keep_the_promises --nocapture
    step "generated sagas, and typical ones interrupted at every point"
    DTQ_TEST_CASES=500 cargo simulate --locked --quiet sagas -- --nocapture
    step "generated scenarios on Redis"
    DTQ_TEST_CASES=60 cargo simulate --locked --quiet on_redis -- --ignored --nocapture
    step "regressions and generated scenarios on Postgres"
    DTQ_TEST_DATABASE=postgres DTQ_TEST_CASES=20 run_tests simulator regressions:: on_postgres
}

swarm() {
    step "unit tests of the swarm test"
    cargo test --locked --quiet --workspace --features standard,web --bin swarm
    step "random features and faults"
    tests/extended/swarm.sh
}

topologies() {
    step "failovers, moving slots and outages of single nodes"
    cargo build-programs --locked
    run_tests extended topologies::
    # Sentinel changes only how connections are made. These tests use each kind of connection.
    step "clients and workers over Sentinel, with TLS and without functions"
    DTQ_TEST_TOPOLOGY=sentinel run_tests conformance \
        {cancel::requests,claim::wait,inspect::{events,listing,store_info}}::redis::
    DTQ_TEST_TOPOLOGY=sentinel run_tests runtime {client::{calls,results},context::progress,handler::functions}::redis:: \
        worker::{attempt::cancel,claim::schedules,shutdown}::redis::
    DTQ_TEST_TOPOLOGY=sentinel run_tests workflows {signals,steps}::redis:: --skip={repeated,shared}_steps::
    # Any operation can touch a key in the wrong slot. This run also covers the Lua of Valkey.
    step "the basic tier on a Valkey cluster"
    DTQ_TEST_TOPOLOGY=cluster DTQ_TEST_SERVER="$valkey" run_tests "$BASIC" ::redis::
}

# Each check has several server processes, so fewer run at once.
postgres() (
    export RUST_TEST_THREADS=5
    cargo build-programs --locked
    step "the shared checks that the gate does not run on Postgres"
    run_tests runtime,standard ::postgres::
)

postgres-outbox() (
    export RUST_TEST_THREADS=5
    step "the outbox on Postgres"
    cargo build-programs --locked
    DTQ_TEST_DATABASE=postgres run_tests outbox
    run_tests extended outbox::
)

# The modules of `runtime` that test the store through a client.
CLIENT_MODULES=(admin::{bulk,requeue} client::{calls,validation} task::task_keys)

postgres_contract() {
    run_tests conformance ::postgres::
    run_tests runtime "${CLIENT_MODULES[@]/%/::postgres::}" values::{equality,round_trips}::postgres::
}

# The programs of these servers must be readable for the user `nobody` if the tests run as root.
postgres-servers() (
    export RUST_TEST_THREADS=5
    local version
    cargo build-programs --locked
    for version in 14 18; do
        step "Postgres $version"
        DTQ_TEST_POSTGRES="$installed/postgres-$version/bin" postgres_contract
        DTQ_TEST_POSTGRES="$installed/postgres-$version/bin" run_tests standard postgres_ on_postgres procedures::{postgres,publications}
        DTQ_TEST_POSTGRES="$installed/postgres-$version/bin" run_tests transactions
    done
)

pgbouncer() (
    export RUST_TEST_THREADS=5 PATH="$PATH:/usr/sbin" DTQ_TEST_TOPOLOGY=pgbouncer
    cargo build-programs --locked
    step "PgBouncer in transaction mode"
    postgres_contract
    run_tests standard postgres_store::{import,locks}:: postgres_follows
    run_tests transactions
)

on_server() ( # on_server PROGRAM TEST_PROGRAM FILTER...
    export DTQ_TEST_SERVER="$1"
    step "$("$1" --version | cut -d' ' -f1,3): ${*:2}"
    run_tests "${@:2}"
)

# Servers differ in their commands, their Lua, their settings and their error messages. A worker reaches them only through the
# store contract, so the tests of workers and programs are not repeated.
servers() {
    local oldest="$installed/redis-6.2/bin/redis-server" newest="$installed/redis-8.6/bin/redis-server"
    local -x RUST_TEST_THREADS=8
    local only_redis=(--skip=::sqlite:: --skip=::postgres:: --skip=::simulated::)
    local commands=(subscribers:: procedures::redis redis_store::settings:: cli::doctor::redis cli::status::redis)
    cargo build-programs --locked

    # The `redis_only` modules count function calls, and sharded channels and the tests' sentinels need Redis 7.
    on_server "$oldest" conformance,workflows "${only_redis[@]}" --skip=sqlite_file::
    on_server "$oldest" runtime "${CLIENT_MODULES[@]}" "${only_redis[@]}" --skip=::redis_only::
    on_server "$oldest" standard "${commands[@]}" --skip=::sharded_ --skip=a_failover_to_a_replica --skip=a_planned_failover
    on_server "$valkey" "$BASIC" ::redis_only::
    on_server "$valkey" standard "${commands[@]}"
    on_server "$newest" conformance,workflows "${only_redis[@]}" --skip=sqlite_file::
    on_server "$newest" runtime "${CLIENT_MODULES[@]}" ::redis_only:: "${only_redis[@]}"
    on_server "$newest" standard "${commands[@]}" redis_store:: outage:: upgrades:: follows_the_model --skip=sqlite --skip=postgres
}

upgrades() {
    step "programs of released commits beside today's, while each store is migrated"
    need_postgres
    run_tests extended upgrades::
}

# The commit whose examples must still work.
LAST_RELEASE=6c1a6c4b

released-examples() (
    export DTQ_TEST_BOOK="$PWD/target/released-book"
    step "the examples in the README and the book of $LAST_RELEASE"
    rm -rf "$DTQ_TEST_BOOK"
    mkdir -p "$DTQ_TEST_BOOK"
    git archive "$LAST_RELEASE" README.md docs | tar -xm -C "$DTQ_TEST_BOOK"
    find "$DTQ_TEST_BOOK" -name '*.md' -exec sed -i.released -E -f tests/extended/upgrades/changelog_steps.sed {} +
    run_tests book
    failures_last cargo test-standard --locked --quiet --doc -- /out/
)

# Only the published crates are copied, because the other members of the workspace may need newer versions.
oldest-dependencies() (
    export CARGO_TARGET_DIR="$PWD/target/oldest-dependencies" CARGO_INCREMENTAL=0
    local copy="$CARGO_TARGET_DIR/source"
    rm -rf "$copy"
    mkdir -p "$copy"
    cp -Rp dtq dtq-macros README.md "$copy"
    sed -e '/^members = \[/,/^]/c\members = ["dtq", "dtq/crates/*", "dtq-macros"]' -e '/^default-members = \[/,/^]/d' Cargo.toml >"$copy/Cargo.toml"
    cd "$copy"
    step "all features with the oldest version of each direct dependency"
    RUSTC_BOOTSTRAP=1 cargo generate-lockfile --quiet -Z direct-minimal-versions
    cargo check --locked --quiet --keep-going -p dtq --all-features
)

# Nothing is linked, so the standard library for Windows is enough. The variables for SQLite skip its C build. The `tls` and
# `postgres` features are left out, because ring needs a C compiler for Windows.
windows() (
    export CARGO_TARGET_DIR="$PWD/target/windows" CARGO_INCREMENTAL=0
    export CARGO_TARGET_X86_64_PC_WINDOWS_MSVC_RUSTFLAGS="--sysroot $installed/windows-std"
    export LIBSQLITE3_SYS_USE_PKG_CONFIG=1 SQLITE3_LIB_DIR=/nonexistent
    step "lints for Windows"
    cargo clippy --locked --quiet --target x86_64-pc-windows-msvc -p dtq --features web,encryption,anyhow -- -D warnings
)

[ $# -gt 0 ] || set -- "${PARTS[@]}"
for part in "$@"; do
    [[ " ${PARTS[*]} " == *" $part "* ]] || fail "unknown part \"$part\": choose from ${PARTS[*]}"
done

step "requirements"
tests/extended/install.sh "$@"

times=()
for part in "$@"; do
    began=$SECONDS
    "$part"
    times+=("$part ($((SECONDS - began)) s)")
done
step "passed: ${times[*]}"
