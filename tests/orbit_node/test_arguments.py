"""Validation of actor arguments and results: strict JSON, and the method's signature."""

import functools
import json
import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._actors.actor_type import MethodParameters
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
async def test_caller_rejects_non_finite_or_too_deeply_nested_arguments(given):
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
async def test_non_finite_or_too_deeply_nested_result_fails_the_invocation(value):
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
async def test_host_rejects_invalid_json_arguments_from_a_peer(text):
    async with cluster("n1", "c1", actor=Mirror) as (nodes, _):
        for node in nodes:
            reference = node.ref("Mirror", "1").reference
            with pytest.raises(InvocationFailed, match="arguments are not JSON: "):
                await node.invoke(Invocation(reference, "echo", text))


async def _plain(self, a, b=1): ...


async def _none(self): ...


async def _only_named(self, a, *, b, c=1): ...


async def _only_placed(self, a, /, b=1): ...


async def _defaults_placed(self, a=0, /): ...


async def _rest(self, a, *rest): ...


async def _all(*everything): ...


async def _any_name(self, a=1, **rest): ...


METHODS = [_plain, _none, _only_named, _only_placed, _defaults_placed, _rest, _all, _any_name]


def fits(check, *arguments):
    """Whether arguments are taken."""
    try:
        check(*arguments)
    except TypeError:
        return False
    return True


@pytest.mark.once
@pytest.mark.slow
@pytest.mark.parametrize("function", METHODS)
@given(st.lists(st.none(), max_size=4) | st.dictionaries(st.sampled_from(["a", "b", "c", "self", "z"]), st.none()))
def test_argument_check_accepts_exactly_what_a_python_call_accepts(function, given_arguments):
    named = given_arguments if isinstance(given_arguments, dict) else {}
    positional = [] if named else list(given_arguments)

    def call(*positional, **named):
        function(None, *positional, **named).close()

    method = MethodParameters.of(function)
    assert fits(method.check, positional, named) == fits(functools.partial(call, *positional, **named))


@pytest.mark.once
def test_cached_method_parameters_are_not_inherited_through_functools_wraps():
    async def inner(self, a): ...

    @functools.wraps(inner)
    async def outer(self, *rest): ...

    del outer.__wrapped__
    method = MethodParameters.of(inner)
    assert MethodParameters.of(inner) is method
    again = functools.wraps(inner)(outer)
    del again.__wrapped__
    assert MethodParameters.of(again) is not method
    MethodParameters.of(again).check([1, 2, 3], {})
    with pytest.raises(TypeError, match="too many"):
        method.check([1, 2, 3], {})


@pytest.mark.once
def test_only_async_functions_count_as_actor_methods():
    assert MethodParameters.of(None) is None
    assert MethodParameters.of(lambda self: None) is None
    assert "_none" in repr(MethodParameters.of(_none))
