"""Strict JSON: finite numbers and limited depth."""

import ast
import json
import math
import random
import sys
from collections import OrderedDict

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._base.strict_json import DEPTH, read_json, write_exact_keys, write_json
from orbit_net._transports.raft.commands import UserCommand, decode_command, encode_command
from orbit_net._transports.raft.storage.encoding import decode_membership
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
def test_json_values_round_trip_through_text_and_bytes(value):
    text = write_json(value)
    assert json.loads(text) == read_json(text) == read_json(text.encode()) == value


def test_self_referential_value_is_rejected_as_too_deep_for_json():
    endless = []
    endless.append(endless)
    with pytest.raises(ValueError, match="deep"):
        write_json(endless)
    assert write_json([[], []]) == "[[],[]]"


@pytest.mark.slow
@given(st.text(alphabet='[]{}",:0123456789.eE+-aNIntfuls \\') | st.text() | st.binary())
def test_any_input_parses_as_in_stdlib_json_or_raises_value_error(text):
    try:
        value = read_json(text)
    except ValueError:
        return
    assert json.loads(text) == value


@pytest.mark.parametrize("shape", SHAPES)
def test_json_nested_more_than_127_levels_is_rejected(shape):
    text = shape(DEPTH)
    value = read_json(text)
    assert json.loads(write_json(value)) == value
    for deep in (shape(DEPTH + 1), shape(DEPTH + 1).encode(), shape(5_000), arrays(1_000_000), "[" * 1_000_000):
        with pytest.raises(ValueError, match="more than 127 levels"):
            read_json(deep)
    with pytest.raises(ValueError, match="more than 127 levels"):
        write_json([value])


def test_json_at_the_depth_limit_parses_from_a_deep_call_stack():
    def call(depth):
        return call(depth - 1) if depth else read_json(arrays(DEPTH))

    assert call(sys.getrecursionlimit() - 500)


def test_brackets_in_strings_and_siblings_do_not_count_as_json_depth():
    for value in (["[{" * 1_000], [[] for _ in range(1_000)], [{"a": []}] * 1_000, "[" * 1_000):
        assert read_json(write_json(value)) == value


def test_depth_of_a_text_is_that_of_its_value_whatever_its_strings_contain():
    generator = random.Random(1)

    def noise():
        return "".join(
            generator.choices(['"', "\\", "[", "]", "{", "}", "é", "\ud800", "\n"], k=generator.randrange(4))
        )

    for depth in [*range(DEPTH - 2, DEPTH + 3)] * 20:
        value = []
        for _ in range(depth - 1):
            value = generator.choice([[value], [noise(), [], value, noise()], {noise() + "k": value, noise(): noise()}])
        for text in (json.dumps(value), json.dumps(value, ensure_ascii=False, indent=0)):
            if depth <= DEPTH:
                assert read_json(text) == value
            else:
                with pytest.raises(ValueError, match="more than 127 levels"):
                    read_json(text)


@pytest.mark.parametrize("key", [0, 7, -12, 1.5, -0.0, 1e300, 1e-7, True, False, None])
def test_exact_json_rejects_each_key_that_is_no_string_and_accepts_its_text(key):
    with pytest.raises(TypeError, match="would be read back as a str"):
        write_exact_keys([{"a": {key: 1}}])
    value = [{"a": {json.dumps(key): 1}}]
    assert read_json(write_exact_keys(value)) == value


@pytest.mark.parametrize(
    "text", ["NaN", "Infinity", "-Infinity", "1e999", "-1e999", '[{"a":1E+400}]', "9" * 400 + ".5"]
)
def test_reading_json_rejects_nan_infinity_and_overflow(text):
    assert not math.isfinite(json.loads(text) if text[0] != "[" else math.inf)
    with pytest.raises(ValueError, match=r"not a valid JSON number|out of range"):
        read_json(text)


@pytest.mark.parametrize("value", [math.nan, math.inf, [-math.inf], {"a": (math.nan,)}, {math.nan: 1}])
def test_writing_json_rejects_nan_and_infinity(value):
    with pytest.raises(ValueError, match="not JSON compliant"):
        write_json(value)


def test_tuples_and_dict_subclasses_count_towards_json_depth():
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
def test_each_json_consumer_rejects_deep_nesting_with_its_own_error_class(error, read):
    with pytest.raises(error):
        read()


@pytest.mark.slow
def test_only_the_listed_modules_call_the_stdlib_json_parser():
    """One function reads JSON, except for ProtoJSON, which has rules of its own for duplicate keys and for -0, and
    for hand-edited state, in which a duplicate key or a number that a float would round is an error. An OpenAPI patch
    and a schema file are local files, which may have a BOM or be UTF-16.
    """
    readers = {
        f"{path.parent.name}/{path.stem}"
        for path in WRITTEN
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Attribute) and ast.unparse(node) in ("json.loads", "json.load", "json.JSONDecoder")
    }
    assert readers == {"_base/strict_json", "json/reader", "actors/state_actors", "web/patches", "schema/file"}
