#!/bin/sh
# Run a command in a new network namespace that has loopback alone, without proxy variables. It is for the tests and
# SDKs of others, which name outside hosts. Exit status 69: there is no such namespace here, and nothing was run.
set -eu

if ! unshare --map-root-user --net ip link set lo up; then
    echo "refusing to run $1 without a network namespace (needs Linux, unshare and ip)" >&2
    exit 69
fi
unset http_proxy https_proxy all_proxy no_proxy grpc_proxy no_grpc_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY NO_PROXY
exec unshare --map-root-user --net sh -c 'ip link set lo up && exec "$@"' sh "$@"
