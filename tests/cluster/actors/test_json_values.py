"""Arguments and values are JSON as everybody reads it; what is not is refused where it is given and where it comes."""

import json
import math

import pytest

from orbit_net._base.strict_json import DEPTH
from orbit_net.errors import ConfigurationError, InvocationFailed
from orbit_net.model import Invocation
from support.cluster import cluster

pytestmark = pytest.mark.anyio


class Mirror:
    """An actor that gives back what it gets, or what a test has put there."""

    value = None

    def __init__(self, reference):
        self.reference = reference

    async def echo(self, value=None):
        return value

    async def tell(self):
        return type(self).value


def nested(depth):
    """Return that many lists within each other."""
    return json.loads("[" * depth + "]" * depth)


BAD = [math.nan, math.inf, -math.inf, [1, {"a": math.nan}], nested(DEPTH + 1), nested(900)]
NAMES = ["nan", "inf", "-inf", "inside", "deep", "deeper"]


@pytest.mark.parametrize("given", BAD, ids=NAMES)
async def test_arguments_that_are_given(given):
    """Whoever invokes is told at once, for an actor here or elsewhere, by position, by name and by a proxy."""
    async with cluster("n1", "c1", actor=Mirror) as (nodes, _):
        for node in nodes:
            actor = node.ref("Mirror", "1")
            for options in ([given], {}), ([], {"value": given}):
                with pytest.raises(ConfigurationError, match="cannot be written as JSON"):
                    await actor.invoke("echo", *options[0], **options[1])
            with pytest.raises(ConfigurationError, match="cannot be written as JSON"):
                await node.proxy(Mirror, "1").echo(given)
            assert await actor.invoke("echo", 1.5) == 1.5


@pytest.mark.parametrize("value", BAD, ids=NAMES)
async def test_values_that_are_returned(value):
    """An actor's value that is none fails its invocation, and no other."""
    Mirror.value = value
    async with cluster("n1", "c1", actor=Mirror) as (nodes, _):
        for node in nodes:
            with pytest.raises(InvocationFailed, match="cannot be written as JSON"):
                await node.ref("Mirror", "1").invoke("tell")
            assert await node.ref("Mirror", "1").invoke("echo", nested(DEPTH - 1)) == nested(DEPTH - 1)


@pytest.mark.parametrize(
    "text",
    [
        "[NaN]",
        '{"value":Infinity}',
        "[1e999]",
        "[" * 200 + "]" * 200,
        "[" * 100_000,
        '[{"value":NaN,"type_name":"dynamic"}]',
    ],
)
async def test_arguments_of_another_implementation(text):
    """What a peer sends is refused with the reason, and reaches no actor."""
    async with cluster("n1", "c1", actor=Mirror) as (nodes, _):
        for node in nodes:
            reference = node.ref("Mirror", "1").reference
            with pytest.raises(InvocationFailed, match="arguments are not JSON: "):
                await node.invoke(Invocation(reference, "echo", text))
