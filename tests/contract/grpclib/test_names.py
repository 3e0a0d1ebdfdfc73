"""The names, parameters and defaults are grpclib's; ours beyond them are by name only."""

import inspect
import pkgutil
from importlib import import_module
from pathlib import Path

import pytest

import orbit_net.grpclib

pytestmark = pytest.mark.once

PAGE = Path(__file__).parents[3] / "docs" / "migration" / "grpclib.md"
OURS = {"handlers", "sockets", "tls"}
"""Modules that only the others here import."""
MODULES = sorted(
    module.name.removeprefix("orbit_net.grpclib.")
    for module in pkgutil.walk_packages(orbit_net.grpclib.__path__, "orbit_net.grpclib.")
    if not module.ispkg and module.name.rpartition(".")[2] not in OURS
)


def both(name):
    """Return the two modules of a name."""
    return import_module(f"orbit_net.grpclib.{name}"), import_module(f"grpclib.{name}")


@pytest.mark.parametrize("name", MODULES)
def test_a_module(name):
    """What it offers is in grpclib's, apart from what the others here need; and the page has it."""
    ours, theirs = both(name)
    offered = set(ours.__all__) - {"channel_settings", "server_settings", "status_details_codec"}
    assert offered <= set(dir(theirs))
    assert f"`{name}`" in PAGE.read_text("utf-8")


@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("client", "Channel"),
        ("client", "Channel.request"),
        ("server", "Server"),
        ("server", "Server.start"),
        ("utils", "graceful_exit"),
        ("testing", "ChannelFor"),
        ("health.check", "ServiceCheck"),
        ("health.check", "ServiceStatus"),
        ("health.service", "Health"),
        ("reflection.service", "ServerReflection.extend"),
    ],
)
def test_parameters(module, name):
    """They are called with the same, and do the same without."""
    ours, theirs = (_parameters(found, name) for found in both(module))
    assert list(ours)[: len(theirs)] == list(theirs)
    for parameter in theirs:
        assert ours[parameter].kind == theirs[parameter].kind
        assert ours[parameter].default == theirs[parameter].default
    more = [ours[parameter] for parameter in ours if parameter not in theirs]
    assert all(parameter.kind in (parameter.KEYWORD_ONLY, parameter.VAR_KEYWORD) for parameter in more)


def _parameters(found, name):
    for part in name.split("."):
        found = getattr(found, part)
    return inspect.signature(found).parameters
