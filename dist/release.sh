#!/bin/bash
# `make release`: builds an archive, a deb and an rpm for each architecture into target/artifacts, with SHA256SUMS.
#
# usage: release.sh [x86_64|aarch64]...    the default is both; it runs on x86-64
#
# A program needs at least the glibc that it was linked with, so the C compilers and an old glibc come from conda-forge.
set -euo pipefail
cd "$(dirname "$0")/.."

GLIBC=2.28
TOOLS=$PWD/target/portable-tools-$GLIBC
OUTPUT=target/artifacts
VERSION=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)

fail() {
    echo "error: $*" >&2
    exit 1
}

install_tools() {
    [ ! -e "$TOOLS/bin/cc" ] || return 0
    command -v micromamba >/dev/null || fail "micromamba is missing; see https://mamba.readthedocs.io"
    micromamba create -y -q -p "$TOOLS" --override-channels -c conda-forge \
        gcc_impl_linux-{64,aarch64}=14 sysroot_linux-{64,aarch64}=$GLIBC
    # These compilers would make root load libraries from the directory of the build.
    sed -i "s|-rpath $TOOLS/lib||g" "$TOOLS"/lib/gcc/*/*/specs
    ln -s x86_64-conda-linux-gnu-gcc "$TOOLS/bin/cc"
}

program_of() { echo "target/portable/$1-unknown-linux-gnu/dist/hafen"; }

# One call of cargo builds all, so that their last steps, which use one core each, run side by side.
build() ( # ARCHITECTURE...
    targets=()
    for architecture in "$@"; do
        name=${architecture}_unknown_linux_gnu prefix=$TOOLS/bin/$architecture-conda-linux-gnu
        export "CC_$name=$prefix-gcc" "AR_$name=$prefix-ar" "CARGO_TARGET_${name^^}_LINKER=$prefix-gcc"
        rustup target add "$architecture-unknown-linux-gnu"
        targets+=(--target "$architecture-unknown-linux-gnu")
    done
    PATH=$TOOLS/bin:$PATH LIBZ_SYS_STATIC=1 cargo build --locked --profile dist --target-dir target/portable \
        "${targets[@]}" --package hafen --bin hafen
)

# Proves that the program starts with the oldest supported glibc, with every symbol resolved.
try_with_old_glibc() { # ARCHITECTURE
    local glibc=$TOOLS/$1-conda-linux-gnu/sysroot/lib64 libgcc
    libgcc=$("$TOOLS/bin/$1-conda-linux-gnu-gcc" -print-file-name=libgcc_s.so.1)
    "qemu-$1" -E LD_BIND_NOW=1 "$glibc/ld-$GLIBC.so" --library-path "$glibc:${libgcc%/*}" \
        "$(program_of "$1")" validate manifests/quickstart --agents snapshot >/dev/null
}

# The tests run with another linker and another profile.
try_playground() (
    directory=$(mktemp -d)
    trap 'rm -r "$directory"' EXIT
    "$(program_of x86_64)" playground --dir "$directory" -- hafen status
)

pack() { # ARCHITECTURE
    local name=hafen-$VERSION-$1
    # The manual pages and completions are printed by the program, so they come from the one that runs here.
    local programs=(BIN="$(program_of "$1")" NATIVE_BIN="$(program_of x86_64)")
    make -s deb "${programs[@]}" DEB_OPTIONS="--variant portable --no-strip --target $1-unknown-linux-gnu"
    mv target/debian/*.deb "$OUTPUT/$name.deb"
    make -s rpm "${programs[@]}" RPM_OPTIONS="--target $1"
    mv "target/rpm/$1"/*.rpm "$OUTPUT/$name.rpm"
    rm -rf target/package
    make -s install "${programs[@]}" PREFIX=/usr/local SYSCONFDIR=/usr/local/etc DESTDIR=target/package
    mv target/package/usr/local "target/package/$name"
    tar -czf "$OUTPUT/$name.tar.gz" -C target/package --sort=name --owner=0 --group=0 --mode=go=u-w "$name"
}

[ "$(uname -m)" = x86_64 ] || fail "a release is built on x86-64"
[ $# != 0 ] || set -- x86_64 aarch64
for architecture in "$@"; do
    [[ $architecture =~ ^(x86_64|aarch64)$ ]] || fail "unknown architecture \`$architecture\`; choose x86_64 or aarch64"
done
install_tools
build x86_64 "$@"
try_playground
rm -rf $OUTPUT
mkdir -p $OUTPUT
for architecture in "$@"; do
    dist/check-portable.sh "$(program_of "$architecture")" $GLIBC
    try_with_old_glibc "$architecture"
    pack "$architecture"
done
cd $OUTPUT
sha256sum hafen-* | tee SHA256SUMS
