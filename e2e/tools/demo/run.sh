#!/bin/bash
# `make demo`: installs and builds what the demo needs, and runs it. Options are the demo's: --rootless.
set -eu
cd "$(dirname "$0")/../../.."
PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin
built=${CARGO_TARGET_DIR:-target}/demo

[ -e "$built/hafen" ] || echo "The first run builds hafen, which takes about four minutes on two cores. The demo takes ten seconds." >&2
e2e/deps.sh demo
cargo build --locked --profile demo --package hafen --package hafen-tools --bin hafen --bin demo
# The demo replaces this shell, so that signals reach it and it removes what it made.
exec "$built/demo" "$@"
