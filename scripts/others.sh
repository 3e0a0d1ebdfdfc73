#!/bin/sh
# Run the unit suite of the built wheel on every other CPython that the machine has, each in a .venv-VERSION.
# Usage: others.sh PYTHON WHEEL PYTEST-ARGUMENT...   where PYTHON is that of .venv-full, whose version is left out.
set -eu

python=$1 wheel=$2
shift 2
main=$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])')
others=$(sh scripts/pythons.sh all | grep -v "^$main ") || {
    echo "not available here: a second version of CPython"
    test -z "${CI:-}"
    exit
}

# Side by side, for each of them mostly waits.
echo "$others" | {
    started=
    while read -r version path; do
        sh scripts/venv.sh "$python" "$wheel" "$version" "$path" </dev/null &
        started="$started $!"
    done
    for one in $started; do
        wait "$one"
    done
}

echo "$others" | while read -r version _; do
    echo "== unit suite on CPython $version"
    # Standard input is the list of interpreters: pytest must not read it.
    ".venv-$version/bin/pytest" "$@" </dev/null
done
