# shellcheck shell=bash
# Functions that the test scripts share.

# The tests start their own servers, so libpq's variables must not apply.
for variable in ${!PG*}; do unset "$variable"; done

# Prints how long the previous step took, and the title of the next.
step() {
    [ -z "${step_began:-}" ] || printf '== took %d s, %d s in all\n' "$((SECONDS - step_began))" "$SECONDS"
    step_began=$SECONDS
    printf '\n== %s\n' "$*"
}

fail() { echo "$*" >&2; exit 1; }

has() { command -v "$1" >/dev/null 2>&1; }

as_root() { if [ "$(id -u)" -eq 0 ]; then "$@"; else sudo "$@"; fi; }

# Runs tests, and repeats the messages of failed ones at the end, where they are easy to find in a long log.
failures_last() { # failures_last COMMAND...
    local log status=0
    log=$(mktemp)
    "$@" | tee "$log" || status=$?
    [ "$status" -eq 0 ] || sed -n '/^---- .* stdout ----$/,/^test result:/p' "$log"
    rm "$log"
    return "$status"
}

# Runs the tests of these test programs that match the filters. A filter that matches nothing is an error.
run_tests() { # run_tests PROGRAM[,PROGRAM]... [FILTER | --OPTION]...
    local names filter programs
    read -ra programs <<<"--test ${1//,/ --test }"
    names=$(cargo test-standard --locked --quiet "${programs[@]}" -- --list)
    for filter in "${@:2}"; do
        filter=${filter#--skip=}
        [[ $filter == --* ]] || grep -qF -- "$filter" <<<"$names" || fail "no test of $1 matches $filter: update $0"
    done
    failures_last cargo test-standard --locked --quiet "${programs[@]}" -- "${@:2}"
}

# Lints dtq with only these features.
lint_with() { # lint_with FEATURES
    step "only these features: ${1:-none}"
    CARGO_INCREMENTAL=0 cargo clippy --locked --quiet -p dtq --no-default-features --features "$1" -- -D warnings
}

apt_install() {
    as_root apt-get update -qq
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$1"
}

# Installs a package unless its command is there already.
need() { # need COMMAND APT_PACKAGE [BREW_FORMULA]
    has "$1" && return
    echo "installing $1"
    if has apt-get; then
        apt_install "$2"
    elif has brew && [ $# -eq 3 ]; then
        brew install "$3"
    fi
    has "$1" || fail "$1 is not on the PATH: install it (Debian's package is $2), then run this again"
}

# The tests start their own servers on loopback, with a movable clock that is written in C.
need_redis() {
    local version remedy="set DTQ_TEST_SERVER to the absolute path of a Redis or Valkey server, version 7 or later"
    need cc build-essential
    if [ -z "${DTQ_TEST_SERVER:-}" ] && ! has redis-server; then
        case "$(LC_ALL=C apt-cache policy redis-server 2>/dev/null)" in
            *"Candidate: 5:"[1-6].*) fail "this system's Redis package is too old: $remedy" ;;
        esac
        need redis-server redis-server redis
    fi
    version=$("${DTQ_TEST_SERVER:-redis-server}" --version) || fail "the server cannot be run: $remedy"
    case "$version" in
        *" v="[1-6].*) fail "some tests need Redis functions: $remedy" ;;
    esac
}

# Prints the folder with the programs of Postgres, or nothing. Debian and Homebrew do not put them on the PATH.
postgres_folder() {
    local initdb found=""
    for initdb in "$(command -v initdb)" {/opt/homebrew,/usr/local}/opt/postgresql@*/bin/initdb /usr/lib/postgresql/*/bin/initdb; do
        [ ! -x "$initdb" ] || found=$(dirname "$initdb")
    done
    echo "$found"
}

# Installs Postgres unless it is there already, and sets DTQ_TEST_POSTGRES. The tests start their own servers.
need_postgres() {
    local version remedy="set DTQ_TEST_POSTGRES to the folder with the programs of Postgres 14 or later"
    if [ -z "${DTQ_TEST_POSTGRES:-$(postgres_folder)}" ]; then
        echo "installing Postgres"
        if has apt-get; then
            apt_install postgresql
        elif has brew; then
            brew install postgresql@17
        fi
    fi
    export DTQ_TEST_POSTGRES="${DTQ_TEST_POSTGRES:-$(postgres_folder)}"
    version=$("$DTQ_TEST_POSTGRES/postgres" --version) || fail "Postgres cannot be run: $remedy"
    case "$version" in
        *") "9.* | *") "1[0-3].*) fail "this Postgres is too old: $remedy" ;;
    esac
}
