#!/usr/bin/env bash
# Named runs of the swarm test: see docs/internals/reliability.md. Runs all of them, or those that the arguments name.
# `smoke` names the three runs for every change.
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/common.sh

RUNS=(sqlite postgres redis power-loss sentinel unreplicated cluster slot-moves outages-sqlite outages-redis outages-sentinel
    outages-cluster outages-postgres shared-database poison random soak)

# Without the operator, who prunes records, every task is checked against its record.
tasks=tasks,delays,retries,failures,cancellation,expiry,plain-functions,groups,rates,idempotency-keys
tasks+=,ordered-groups,on-failure,outbox,workflows
others=tasks,batches,debounce,unique-keys,checkpoints,schedules,streams,claiming,reliable-lists,operator-actions
others+=,delays,retries,plain-functions,groups,rates,ordered-groups,on-failure,outbox
processes=kill,deploy,frozen-worker,kill-producer
network=network,refusal,latency,torn-reply,producer-network

swarm() { # swarm STORE FEATURES FAULTS [OPTION...]
    "$tool" --store "$1" --features "$2" --faults "$3" "${@:4}"
}

# Seed 1 mostly waits for its many faults, so it runs beside the others.
random_plans() {
    local status=0
    ("$tool" --seed 1 | sed 's/^/[seed 1] /') &
    "$tool" --seed 2 --runs 3 || status=$?
    wait $!
    return $status
}

run() {
    step "swarm: $1"
    case "$1" in
        smoke)
            "$tool" --store sqlite --all-features --faults $processes --seconds 5
            "$tool" --store redis --all-features --faults $processes,network,restart --seconds 5
            "$tool" --store postgres --all-features --faults $processes,network,restart --seconds 5
            ;;

        # Constant faults.
        sqlite) swarm sqlite $tasks $processes,frozen-producer --seconds 8 ;;
        postgres) swarm postgres $tasks $processes,frozen-producer,$network,restart --seconds 8 ;;
        shared-database) swarm postgres $tasks kill,large-transaction,old-snapshot,slow-flush,upgrade --seconds 15 ;;
        redis) swarm redis $tasks $processes,frozen-producer,$network,restart --seconds 8 ;;
        power-loss) swarm redis $tasks $processes,$network,power-loss --seconds 6 --durability relaxed ;;
        sentinel) swarm sentinel $tasks $processes,lossy-failover --seconds 6 ;;
        unreplicated) swarm sentinel $tasks $processes,lossy-failover --seconds 6 --durability relaxed ;;
        cluster) swarm cluster $tasks $processes,lossy-failover,slot-move --seconds 7 ;;
        slot-moves) swarm cluster $tasks $processes,frozen-producer,slot-move --seconds 8 ;;

        # Long faults, from which the workers must recover without a restart.
        outages-sqlite) swarm sqlite $others,workflows frozen-server,clock-back,clock-forward --defaults false ;;
        outages-postgres) swarm postgres $others,workflows frozen-server,full-server,read-only-server,clock-back --defaults false ;;
        outages-redis) swarm redis $others frozen-server,frozen-worker --defaults true ;;
        outages-sentinel) swarm sentinel $others,workflows failover,full-server --defaults false ;;
        outages-cluster) swarm cluster $others,workflows failover,read-only-server,slot-move --defaults false ;;

        poison) swarm redis ordered-groups,on-failure,outbox poison,clock-back,network ;;
        random) random_plans ;;
        soak) "$tool" --store sqlite --soak 1 --seconds 25 ;;
        *) fail "unknown run \"$1\": choose from smoke ${RUNS[*]}" ;;
    esac
}

tool="${CARGO_TARGET_DIR:-target}/debug/swarm"
# With an example, the dependencies have the same features as for the tests, and are not built again.
cargo build --locked --quiet --profile test --workspace --features standard,web --bin swarm --example hello

[ $# -gt 0 ] || set -- "${RUNS[@]}"
for name in "$@"; do
    run "$name"
done
step "swarm passed: $*"
