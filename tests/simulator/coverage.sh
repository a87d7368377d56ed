#!/usr/bin/env bash
# Reports which lines of the SQLite store, the worker and the workflow engine the generated scenarios reach.
# Needs llvm-profdata and llvm-cov of the compiler's LLVM version. See README.md.
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/common.sh

PATH="$(rustc --print target-libdir)/../bin:$PATH"
has llvm-cov || fail "llvm-cov is missing: run \`rustup component add llvm-tools\`"
out="$PWD/target/coverage"
mkdir -p "$out"

step "an instrumented build"
# A wrapper, unlike RUSTFLAGS, leaves the dependencies as they are.
cat >"$out/rustc" <<'END'
#!/bin/sh
[ "$CARGO_CRATE_NAME" = dtq ] || [ "$CARGO_CRATE_NAME" = simulator ] || exec "$@"
exec "$@" -C instrument-coverage
END
chmod +x "$out/rustc"
program=$(RUSTC_WORKSPACE_WRAPPER="$out/rustc" cargo simulate --no-run --message-format json-render-diagnostics |
    sed -n 's/.*"executable":"\([^"]*\/simulator-[^"]*\)".*/\1/p')

step "${DTQ_TEST_CASES:=3000} seeds"
export DTQ_TEST_CASES
LLVM_PROFILE_FILE="$out/run.profraw" "$program" --exact generated_scenarios_keep_the_promises --nocapture
llvm-profdata merge --sparse "$out/run.profraw" --output "$out/run.profdata"

for folder in dtq-sqlite/src dtq-runtime/src/{worker,workflow}; do
    step "dtq/crates/$folder"
    llvm-cov report "$program" --instr-profile "$out/run.profdata" --show-region-summary=false --show-branch-summary=false \
        "dtq/crates/$folder"
done
llvm-cov show "$program" --instr-profile "$out/run.profdata" --show-instantiations=false --output-dir "$out/lines" dtq/crates
step "the count of each line is in $out/lines"
