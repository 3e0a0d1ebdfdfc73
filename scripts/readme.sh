#!/bin/sh
# Run a command in a fresh copy of the working tree, on one version of Python, and as an ordinary user.
# Usage: readme.sh [--newest] VERSION COMMAND   with --newest, the copy pins the newest dependencies that are allowed
# Exit status 69: that Python is not available.
set -eu

newest=
if [ "$1" = --newest ]; then
    newest=true
    shift
fi
version=$1
command=$2

home=$(mktemp -d /tmp/readme.XXXXXX)
trap 'rm -rf "$home"' EXIT
trap 'exit 1' INT TERM

if [ "$(id -u)" = 0 ]; then
    # Other users may be unable to read root's interpreters.
    command -v micromamba >/dev/null || exit 69
    micromamba create -q -y -p "$home/python" --override-channels -c conda-forge "python=$version"
    python=$home/python/bin/python3
else
    python=$(sh scripts/find_python.sh "$version")
fi

checkout=$home/user/orbit_net
mkdir -p "$checkout" "$home/user/tmp"
git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$checkout"
if [ -n "$newest" ]; then
    .venv/bin/python scripts/newest.py "$python" >"$checkout/constraints.txt"
    echo "Newer than constraints.txt:" $(grep -vxFf constraints.txt "$checkout/constraints.txt" || echo nothing)
fi

set -- env -u XDG_CACHE_HOME -u MAKEFLAGS HOME="$home/user" TMPDIR="$home/user/tmp" MAIN_PYTHON="$python" sh -c "$command"
if [ "$(id -u)" = 0 ]; then
    chmod a+rx "$home"
    chown -R nobody "$home/user"
    set -- chroot --skip-chdir --userspec=nobody:nogroup --groups= / env LOGNAME=nobody USER=nobody "$@"
fi
cd "$checkout"
"$@"
