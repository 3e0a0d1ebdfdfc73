"""The number of waivers of ruff's check for private access can only fall."""

import tomllib
from pathlib import Path

import pytest

from support.layout import ROOT, WRITTEN

pytestmark = pytest.mark.once

MAX_WAIVERS = 116
"""Lower this when you remove a waiver. Instead of adding one, give the name to a private class."""
WHOLE_FILES = {
    "_orbit_node/node/running_calls.py",
    "_rpc/codec/merging/google.py",
    "_rpc/services/health/answer.py",
    "_rpc/services/health/reporter.py",
    "grpclib/_connecting.py",
    "grpclib/_release.py",
    "grpclib/_translation.py",
}
EXEMPT_PATHS = {
    "orbit_net/_rpc/codec/runtime.py",
    "orbit_net/_rpc/codec/pb2/{functions,source}.py",
    "orbit_net/grpcio/**",
}


def waivers():
    """Return each line with a waiver, with the path of its module."""
    return [
        (path.relative_to(ROOT).as_posix(), line)
        for path in WRITTEN
        for line in path.read_text("utf-8").splitlines()
        if "SLF001" in line
    ]


def test_number_of_waivers_does_not_rise():
    assert len(waivers()) <= MAX_WAIVERS


def test_no_further_file_is_waived_as_a_whole():
    assert {path for path, line in waivers() if "ruff: noqa" in line} <= WHOLE_FILES


def test_lint_settings_exempt_no_further_file_or_name():
    lint = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text("utf-8"))["tool"]["ruff"]["lint"]
    exempt = {path for path, rules in lint["per-file-ignores"].items() if any(rule.startswith("SLF") for rule in rules)}
    assert exempt <= EXEMPT_PATHS | {"tests/**", "scripts/**"}
    assert lint["flake8-self"] == {"extend-ignore-names": ["_call_state"]}
