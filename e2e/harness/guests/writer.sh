#!/bin/sh
# usage: writer.sh FILE        Makes a raw image of 1 MiB from writer.s.
set -eu
as --32 -o "$1.o" "$(dirname "$0")/writer.s"
ld -m elf_i386 -Ttext 0x7c00 -e 0x7c00 --oformat binary -o "$1" "$1.o"
rm "$1.o"
truncate -s 1M "$1"
