#!/bin/bash
# `make demo`: installs and builds what the demo needs, and runs it. Options are the demo's: --rootless.
set -eu
cd "$(dirname "$0")/../../.."
PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin
built=${CARGO_TARGET_DIR:-target}/debug

[ -e "$built/hafen" ] || echo "The first run builds hafen, which takes about six minutes on two cores. The demo takes twenty seconds." >&2
e2e/deps.sh build
# The compiler does not need the other packages, so they are installed while it works.
e2e/deps.sh demo &
installing=$!
# With a test among the targets, the dependencies get the features that `make test` needs, so it reuses them.
cargo build --locked --workspace --bin hafen --bin demo --test cluster
wait "$installing"
# The demo replaces this shell, so that signals reach it and it removes what it made.
exec "$built/demo" "$@"
