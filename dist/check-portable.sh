#!/bin/bash
# Fails if a program needs a newer glibc or other libraries than every distribution has, or has its own search path.
#
# usage: check-portable.sh PROGRAM GLIBC_VERSION
set -euo pipefail
program=$1 allowed=$2
export LC_ALL=C

fail() {
    echo "error: $program $*" >&2
    exit 1
}

dynamic=$(readelf --dynamic "$program")
if grep -qE '\((RPATH|RUNPATH)\)' <<<"$dynamic"; then
    fail "has an RPATH"
fi
# shellcheck disable=SC2013 # The name of a library is one word.
for library in $(sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p' <<<"$dynamic"); do
    [[ $library =~ ^(ld-linux|lib(c|dl|gcc_s|m|pthread|rt|util)\.so) ]] || fail "needs $library"
done
needed=$(readelf --version-info "$program" | sed -n 's/.*Name: GLIBC_\([^ ]*\).*/\1/p' | sort -V | tail -n 1)
printf '%s\n' "$needed" "$allowed" | sort -C -V || fail "needs glibc $needed, which is newer than $allowed"
