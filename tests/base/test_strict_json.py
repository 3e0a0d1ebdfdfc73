"""What is read and written as JSON is JSON to everybody, and as deep as everybody reads it."""

import ast
import json
import math
import sys
from collections import OrderedDict

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._base.strict_json import DEPTH, read_json, write_json
from orbit_net._cluster.raft.commands import UserCommand, decode_command, encode_command
from orbit_net._cluster.raft.storage.encoding import decode_membership
from orbit_net.client import ServiceConfig
from orbit_net.errors import ConfigurationError, DecodeError, EncodeError
from orbit_net.model import AddressableReference, StringKey
from orbit_net.transactions import TransactionOperation
from support.layout import WRITTEN, tree_of

pytestmark = pytest.mark.once

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
)


def arrays(depth):
    return "[" * depth + "]" * depth


def objects(depth):
    return '{"a":' * (depth - 1) + "{}" + "}" * (depth - 1)


def mixed(depth):
    """Wide as well as deep, and the deepest part last."""
    return '[{"a":[1,"]"]},' * (depth // 2) + arrays(depth - depth // 2) + "]" * (depth // 2)


SHAPES = [arrays, objects, mixed]


@pytest.mark.slow
@given(VALUES)
def test_values_come_back(value):
    """All that JSON has is read as it was written, from text and from bytes."""
    text = write_json(value)
    assert json.loads(text) == read_json(text) == read_json(text.encode()) == value


def test_what_contains_itself_is_refused():
    """It has no end, and the error is that of everything too deep."""
    endless = []
    endless.append(endless)
    with pytest.raises(ValueError, match="deep"):
        write_json(endless)
    assert write_json([[], []]) == "[[],[]]"


@pytest.mark.slow
@given(st.text(alphabet='[]{}",:0123456789.eE+-aNIntfuls \\') | st.text() | st.binary())
def test_whatever_comes(text):
    """There is a value that Python reads as well, or a ValueError."""
    try:
        value = read_json(text)
    except ValueError:
        return
    assert json.loads(text) == value


@pytest.mark.parametrize("shape", SHAPES)
def test_how_deep(shape):
    """The limit is exact, whatever the shape, on both ways and in bytes."""
    text = shape(DEPTH)
    value = read_json(text)
    assert json.loads(write_json(value)) == value
    for deep in (shape(DEPTH + 1), shape(DEPTH + 1).encode(), shape(5_000), arrays(1_000_000), "[" * 1_000_000):
        with pytest.raises(ValueError, match="more than 127 levels"):
            read_json(deep)
    with pytest.raises(ValueError, match="more than 127 levels"):
        write_json([value])


def test_it_does_not_depend_on_the_caller():
    """A caller that is itself deep down has the same answer."""

    def call(depth):
        return call(depth - 1) if depth else read_json(arrays(DEPTH))

    assert call(sys.getrecursionlimit() - 500)


def test_brackets_that_nest_nothing():
    """Those in text, and those beside each other, are not counted."""
    for value in (["[{" * 1_000], [[] for _ in range(1_000)], [{"a": []}] * 1_000, "[" * 1_000):
        assert read_json(write_json(value)) == value


@pytest.mark.parametrize(
    "text", ["NaN", "Infinity", "-Infinity", "1e999", "-1e999", '[{"a":1E+400}]', "9" * 400 + ".5"]
)
def test_no_number(text):
    """NaN and infinities are refused, and so is what would be read as one."""
    assert not math.isfinite(json.loads(text) if text[0] != "[" else math.inf)
    with pytest.raises(ValueError, match=r"not a valid JSON number|out of range"):
        read_json(text)


@pytest.mark.parametrize("value", [math.nan, math.inf, [-math.inf], {"a": (math.nan,)}, {math.nan: 1}])
def test_no_number_is_written(value):
    """Nor is it sent."""
    with pytest.raises(ValueError, match="not JSON compliant"):
        write_json(value)


def test_containers_of_other_kinds():
    """Whatever is written as an array or an object counts as one."""
    value = ()
    for _ in range(DEPTH):
        value = OrderedDict(a=(value,))
    with pytest.raises(ValueError, match="deep"):
        write_json(value)


NESTED = json.loads(arrays(500))
ACTOR = AddressableReference("Account", StringKey("1"))


@pytest.mark.parametrize(
    ("error", "read"),
    [
        pytest.param(ConfigurationError, lambda: ServiceConfig.from_json(arrays(100_000)), id="service config"),
        pytest.param(
            ConfigurationError, lambda: ServiceConfig.from_json({"methodConfig": {"a": NESTED}}), id="mapping"
        ),
        pytest.param(DecodeError, lambda: decode_command(arrays(100_000).encode()), id="command of Raft"),
        pytest.param(EncodeError, lambda: encode_command(UserCommand(NESTED)), id="command to Raft"),
        pytest.param(EncodeError, lambda: encode_command(UserCommand(math.nan)), id="command with NaN"),
        pytest.param(DecodeError, lambda: decode_membership(arrays(100_000).encode()), id="membership"),
        pytest.param(ConfigurationError, lambda: TransactionOperation("1", ACTOR, "x", NESTED), id="operation"),
    ],
)
def test_every_reader_says_so(error, read):
    """Deep JSON is an error of the kind that broken JSON is, from wherever it comes."""
    with pytest.raises(error):
        read()


@pytest.mark.slow
def test_nobody_reads_it_otherwise():
    """One function reads JSON, except for ProtoJSON, which has rules of its own for duplicate keys and for -0, and
    for hand-edited state, in which a duplicate key or a number that a float would round is an error.
    """
    readers = {
        path.stem
        for path in WRITTEN
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Attribute) and ast.unparse(node) in ("json.loads", "json.load", "json.JSONDecoder")
    }
    assert readers == {"strict_json", "json_reader", "state_document"}
