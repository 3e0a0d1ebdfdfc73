#!/bin/sh
# Run the Windows CPython of `make windows` under Wine, on the working tree. One run at a time.
# Usage: sh scripts/loopback_only.sh sh scripts/wine.sh ARGUMENT...
set -eu

root=$(cd "$(dirname "$0")/.." && pwd)
tools=$root/.tools/windows
exec 9>"$tools/lock"
flock 9

# HOME: Wine links the user's folders into its prefix. The overrides turn off the installers of Mono and Gecko, desktop
# menu entries and the crash debugger, and select Microsoft's C runtime, which comes with the interpreter.
export HOME="$tools" WINEPREFIX="$tools/prefix" WINEDEBUG=-all LC_ALL=C.UTF-8
export WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe,winedbg.exe=d;ucrtbase=n,b'
WINEPATH=$(printf 'Z:%s;' "$tools/python" "$tools/python/Scripts" "$tools/python/Library/bin" | tr / '\\')
export WINEPATH
unset DISPLAY PYTHONDONTWRITEBYTECODE PYTHONPATH TMPDIR

# The server creates all sockets, so it has to start in this network namespace. It serves this prefix alone.
mkdir -p "$WINEPREFIX"
wineserver -p 9>&-
trap 'wineserver -k; wineserver -w' EXIT
trap 'exit 130' INT TERM
wineboot </dev/null >/dev/null 2>&1

# Python cannot start on Wine's handles of Unix files, so it gets pipes.
python() {
    { status=0; : | wine "$tools/python/python.exe" -u "$@" 2>&1 || status=$?; echo $status >"$tools/status"; } | cat
    return "$(cat "$tools/status")"
}

cp "$root/tests/support/wine_shims.py" "$tools/python/Lib/site-packages/sitecustomize.py"
if [ ! -e "$tools/installed" ]; then
    wine winecfg -v win10 >/dev/null 2>&1
    python -m pip install -q --no-index --no-deps --no-build-isolation --editable "Z:$root"
    touch "$tools/installed"
fi
python "$@"
