#!/bin/sh
# Print the path of a free-threaded CPython 3.14: that of PATH, else conda-forge's, installed into .venv-python3.14t.
# Exit status 69: there is none, and no micromamba to install one.
set -eu

folder=$PWD/.venv-python3.14t

for found in "$(command -v python3.14t)" "$folder/bin/python"; do
    if "$found" -c 'import sys; sys.exit(sys._is_gil_enabled())' 2>/dev/null; then
        echo "$found"
        exit
    fi
done
command -v micromamba >/dev/null || { echo "no python3.14t on PATH, and no micromamba to install it" >&2; exit 69; }
echo "Installing free-threaded CPython into .venv-python3.14t, once (make clean removes it)." >&2
micromamba create --quiet --yes --prefix "$folder" --override-channels --channel conda-forge python-freethreading=3.14 >&2
echo "$folder/bin/python"
