#!/bin/sh
# Run the README's commands on a machine that is unlike a developer's in every way at once.
# Usage: portable.sh VERSION WHEELS [OPTION]   a version of Python, a folder with the wheels of constraints.txt, and an
# option for the quick tests
# Exit status 69: that machine cannot be built here.
set -eu

version=$1
wheels=$2
command="make gen && make test ${3:+QUICK=$3} && make demo && .venv/bin/python docs/examples/transports.py trio"

if [ "$(id -u)" != 0 ] || ! command -v micromamba >/dev/null || ! busybox true || ! unshare --mount --net true; then
    exit 69
fi

machine=$(mktemp -d /tmp/portable.XXXXXX)
trap 'rm -rf "$machine"' EXIT
trap 'exit 1' INT TERM

# The only programs are Python, make and BusyBox: no git, compiler or GNU tools.
micromamba create -q -y -p "$machine/python" --override-channels -c conda-forge "python=$version"
mkdir "$machine/bin"
busybox --install -s "$machine/bin"
ln -s "$(command -v make)" "$machine/python/bin/python3" "$machine/bin"
cp -R "$wheels" "$machine/wheels"

# An archive of the working tree, with CRLF in all text but that of sh, which .gitattributes protects.
home="$machine/Zoë O'Neill"
checkout="$home/My Projects (2)/orbit_net [main]"
mkdir -p "$checkout"
git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$checkout"
grep -rIlZ --exclude='*.sh' '' "$checkout" | xargs -0 sed -i -z 's/\n/\r\n/g'

# As on a Mac, the temporary folder has a long path that leads through a link.
temporary=var/folders/zz/zyxvpxvq6csfxvn_n0000000000000/T/
mkdir -p "$machine/private/$temporary"
ln -s private/var "$machine/var"

chmod -R a+rX "$machine"
chown -R nobody "$home" "$machine/private"
cd "$checkout"

# No IPv6, no address but 127.0.0.1, no /proc or /sys, and the descriptors of a Mac's shell.
restrict='
    echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6
    ip link set lo up
    ip address flush dev lo
    ip address add 127.0.0.1/32 dev lo
    mount -t tmpfs none /sys
    mount -t tmpfs none /proc
    ulimit -n 256
    umask 002
    exec "$@"
'
# Without /proc, the loader needs LD_ORIGIN_PATH to find Python's libraries. CI is not set, so a test may be skipped.
unshare --mount --net sh -ec "$restrict" sh \
    chroot --skip-chdir --userspec=nobody:nogroup --groups= / \
    env -i PATH="$machine/bin" HOME="$home" TMPDIR="$machine/$temporary" LD_ORIGIN_PATH="$machine/python/bin" \
    LC_ALL=C TZ=NPT-5:45 COLUMNS=60 FORCE_COLOR=1 TERM=dumb \
    http_proxy=http://127.0.0.1:9 https_proxy=http://127.0.0.1:9 PGSSLMODE=require ORBIT_NET_NODE_NAME=mine \
    PIP_NO_INDEX=1 PIP_FIND_LINKS="$machine/wheels" \
    PYTEST_ADDOPTS='-p support.like_macos' TEST_ORBIT_NET_SEED="${TEST_ORBIT_NET_SEED:-2}" \
    sh -c "$command"
