"""Arguments are compared with a method as Python itself would do it."""

import functools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._cluster.actors.actor_type import MethodParameters

pytestmark = pytest.mark.once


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


@pytest.mark.slow
@pytest.mark.parametrize("function", METHODS)
@given(st.lists(st.none(), max_size=4) | st.dictionaries(st.sampled_from(["a", "b", "c", "self", "z"]), st.none()))
def test_what_fits(function, given_arguments):
    """A method takes what a call of it takes, and nothing else."""
    named = given_arguments if isinstance(given_arguments, dict) else {}
    positional = [] if named else list(given_arguments)

    def call(*positional, **named):
        function(None, *positional, **named).close()

    method = MethodParameters.of(function)
    assert fits(method.check, positional, named) == fits(functools.partial(call, *positional, **named))


def test_each_function_has_its_own():
    """It is made once; a decorator that copies what a function has does not copy this."""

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


def test_what_is_no_method():
    """Only ``async def`` is."""
    assert MethodParameters.of(None) is None
    assert MethodParameters.of(lambda self: None) is None
    assert repr(MethodParameters.of(_none)) == "<MethodParameters of _none(self)>"
