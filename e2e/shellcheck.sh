#!/bin/bash
# `make verify`: runs ShellCheck on every shell script. An exception is a directive in the script, with its reason.
set -euo pipefail
cd "$(dirname "$0")/.."
PROGRAMS=src/daemon/databases
GENERATED=target/shellcheck

without_jinja() { sed -E 's/\{\{[^}]*\}\}/value/g; s/\{%.*%\}//' "$1"; }

# Usage: join_program NAME PART... The parts are those in mod.rs. They follow the launcher, which sets their variables.
# Most functions are called by name, through `become_user`, so ShellCheck would take them for unreachable.
join_program() {
    {
        printf '%s\n' '#!/bin/bash' '# shellcheck disable=SC2317,SC2329'
        # Not each program needs all variables. Their values are unknown, and may be lists.
        sed -nE 's/^([a-z_]+)=.*/export \1; read -r \1/p' src/manifest/databases/launcher.sh.j2
        (cd $PROGRAMS && cat "${@:2}")
    } >"$GENERATED/$1"
}

rm -rf $GENERATED
mkdir -p $GENERATED
join_program postgresql common.sh server.sh postgresql/{start,roles,sync,replica,check}.sh
join_program mariadb common.sh server.sh mariadb.sh
join_program redis common.sh redis.sh

shipped=("$GENERATED"/*)
of_tests=()
while read -r file; do
    [[ -f $file && ($file = *.sh || $(head -c 40 "$file" | tr -d '\0') =~ ^#![/a-z\ ]*sh[[:space:]]) ]] || continue
    case $file in
    $PROGRAMS/* | src/manifest/databases/*) ;;
    *.j2)
        shipped+=("$GENERATED/${file//\//-}")
        without_jinja "$file" >"${shipped[-1]}"
        ;;
    e2e/*) of_tests+=("$file") ;;
    *) shipped+=("$file") ;;
    esac
done < <(git ls-files --cached --others --exclude-standard -- ':!*.rs' ':!fuzz/corpus')

status=0
shellcheck "${shipped[@]}" || status=$?
# Tests pass code in single quotes to other machines, and split lists of numbers on purpose. Both only cause notes.
shellcheck --external-sources --severity=warning "${of_tests[@]}" || status=$?
exit "$status"
