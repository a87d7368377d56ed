#!/usr/bin/env bash
# Installs newer servers and the Python tools of the tests into target/servers. Skips those that are there already.
# Needs python3 with pip, and micromamba, mamba or conda.
set -euo pipefail
cd "$(dirname "$0")/.."

servers="$PWD/target/servers"
mkdir -p "$servers"

# Installs a server from conda-forge, and links it under the name that the tests use.
server() { # server NAME VERSION
    local link="$servers/$1-$2" folder="$servers/conda/$1-$2" conda
    [ -x "$link" ] && return
    conda=$(command -v micromamba || command -v mamba || command -v conda) || {
        echo "$0: $1 $2 comes from conda-forge: please install micromamba (https://mamba.readthedocs.io)," >&2
        echo "or link a build of your own: ln -s /path/to/$1-server $link" >&2
        exit 1
    }
    rm -rf "$folder"
    "$conda" create --yes --quiet --prefix "$folder" --override-channels --channel conda-forge "$1-server=$2"
    ln -sf "$folder/bin/$1-server" "$link"
    "$link" --version
}

# Installs the Python packages that the standard input lists, and again when the list has changed.
packages() { # packages FOLDER
    local folder="$servers/$1" list
    list=$(cat)
    cmp -s - "$folder/requirements.txt" <<<"$list" && return
    rm -rf "$folder"
    python3 -m pip install --quiet --disable-pip-version-check --no-warn-conflicts --no-compile --target "$folder" \
        --requirement /dev/stdin <<<"$list"
    echo "$list" >"$folder/requirements.txt"
}

server valkey 9.1
server redis 8.6
packages python <<<"redis==6.4.0"
packages schemathesis <tests/schemathesis/requirements.txt
packages deploy <tests/deploy/requirements.txt
