#!/bin/sh
# Print the path of a working interpreter. Exit status 69: there is none.
#   find_python.sh main                $MAIN_PYTHON or python3 if it is CPython 3.11 or newer, else the oldest such version
#   find_python.sh optimized           the same if it was built with profile-guided optimization, else conda-forge's 3.11
#   find_python.sh 3.13 | 3.14t | pypy from PATH or pyenv; otherwise installed into .tools, from conda-forge or Debian
set -u

SUPPORTED='sys.version_info >= (3, 11)'

# Print the first of the programs that satisfies the Python expression $1, and exit. A pyenv shim may exist and still fail.
try() {
    condition=$1
    shift
    for program in "$@"; do
        "$program" -c "import sys, sysconfig, venv, ensurepip; assert sys.implementation.name == 'cpython' and $condition
print(sys.executable, end='')" 2>/dev/null && exit
    done
}

try_version() {
    try True "python$1" "$(pyenv root 2>/dev/null)/versions/$1".*/bin/python "$PWD/.tools/python$1/bin/python"
}

# Print what to install, given that none of the programs can create an environment.
explain() {
    for program in "$@"; do
        version=$("$program" -c "import sys; assert sys.implementation.name == 'cpython' and $SUPPORTED
print('%d.%d' % sys.version_info[:2])" 2>/dev/null) || continue
        echo "$program cannot create a virtual environment: its module venv or ensurepip is missing."
        echo "On Debian and Ubuntu, run: sudo apt install python$version-venv"
        return
    done
    echo "Found no CPython 3.11 or newer. Install one, and put it on PATH or name it in MAIN_PYTHON."
}

# Install the conda-forge package $2 as .tools/python$1.
install() {
    command -v micromamba >/dev/null || return
    echo "Installing $2 into .tools (once; make clean removes it)." >&2
    micromamba create -q -y -p "$PWD/.tools/python$1" --override-channels -c conda-forge "$2" >&2
}

case ${1:-} in
    main)
        try "$SUPPORTED" "${MAIN_PYTHON:-python3}"
        if [ -n "${MAIN_PYTHON:-}" ]; then
            echo "MAIN_PYTHON=$MAIN_PYTHON is ignored: it is not CPython 3.11 or newer with the venv module." >&2
        fi
        try "$SUPPORTED" python3 python
        for version in 3.11 3.12 3.13 3.14 3.15; do try_version $version; done
        explain "${MAIN_PYTHON:-python3}" python3 python python3.11 python3.12 python3.13 python3.14 python3.15 >&2
        ;;
    optimized)
        optimized="'--enable-optimizations' in sysconfig.get_config_var('CONFIG_ARGS')"
        try "$optimized" "$(sh scripts/find_python.sh main)" "$PWD/.tools/python3.11/bin/python"
        install 3.11 python=3.11 && try True "$PWD/.tools/python3.11/bin/python"
        echo "found no optimized CPython, and could not install one with micromamba" >&2
        ;;
    pypy) exec sh scripts/debian_python.sh pypy ;;
    3.*)
        try_version "$1"
        case $1 in *t) package=python-freethreading=${1%t} ;; *) package=python=$1 ;; esac
        install "$1" "$package" && try_version "$1"
        [ "$1" != 3.14 ] || exec sh scripts/debian_python.sh cpython
        echo "python$1 is not on PATH, and could not be installed with micromamba" >&2
        ;;
    *) echo "usage: find_python.sh main|optimized|pypy|VERSION" >&2; exit 2 ;;
esac
exit 69
