#!/bin/sh
# Set up .venv-NAME with what the unit suite needs and the built wheel, or only renew the wheel in it.
# Usage: venv.sh PYTHON WHEEL NAME INTERPRETER   where PYTHON is that of .venv-full, whose pip does it.
# One interpreter, 3.12, has the oldest versions of the dependencies that pyproject.toml allows; the others the newest.
set -eu

python=$1 wheel=$2 venv=.venv-$3 interpreter=$4

constraints=$(mktemp)
trap 'rm -f "$constraints"' EXIT
case $3 in
    3.12) "$python" scripts/oldest.py trio >"$constraints" ;;
    *) cp constraints.txt "$constraints" ;;
esac
cat tests/constraints.txt >>"$constraints"
echo "# for $(pwd -P)" >>"$constraints" # the environment of a moved or copied checkout is built again

if cmp -s "$constraints" "$venv/constraints.txt" && "$venv/bin/python" -c '' 2>/dev/null; then
    "$python" -m pip --python "$venv/bin/python" install -q --no-deps --force-reinstall "$wheel"
else
    "$interpreter" -m venv --clear --without-pip "$venv"
    "$python" -m pip --python "$venv/bin/python" install -q --no-compile -c "$constraints" --group unit --group uvloop prometheus-client rich typer "$wheel"
    cp "$constraints" "$venv/constraints.txt"
fi
