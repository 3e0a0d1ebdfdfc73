#!/bin/sh
# Print the branch coverage of the quick tier and of the quick and slow tiers together. Programs that tests start are not measured.
# Usage: coverage.sh BIN PYTEST-ARGUMENT...   where BIN is the folder of pytest and coverage.
set -eu

bin=$1
shift
folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT
export COVERAGE_FILE="$folder/coverage"

for tier in quick slow; do
    "$bin/pytest" -q "$@" -p support.coverage_plugin --tier=$tier --ignore=tests/interop
    "$bin/coverage" combine -q --append
    echo "branch coverage up to the $tier tier: $("$bin/coverage" report --format=total --precision=1) %"
done
