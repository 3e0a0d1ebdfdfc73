"""Messages, public values and exceptions survive pickle and copy unchanged."""

import contextlib
import copy
import dataclasses
import errno
import pickle
import sys
from enum import Enum
from importlib import import_module
from pathlib import Path

import pytest
from multidict import MultiDict, MultiDictProxy

from orbit_net import errors
from orbit_net._rpc.codec.failures import JsonSyntaxError
from orbit_net.details import ErrorInfo
from orbit_net.model import NodeCapabilities, NodeId
from orbit_net.status import Status
from support.everything.everything.v1 import Everything
from support.everything.google.protobuf import Any
from support.everything_google import google

duplicates = pytest.mark.parametrize(
    "duplicate",
    [copy.copy, copy.deepcopy, lambda value: pickle.loads(pickle.dumps(value))],
    ids=["copy", "deepcopy", "pickle"],
)


@dataclasses.dataclass(slots=True)
class Slotted(Everything):
    note: str = ""


@duplicates
@pytest.mark.parametrize("number", [7, "cannot be encoded"])
def test_copied_or_pickled_subclass_keeps_the_values_in_its_slots(duplicate, number):
    twin = duplicate(Slotted(number=number, note="mine"))
    assert (type(twin), twin.number, twin.note) == (Slotted, number, "mine")


@duplicates
@pytest.mark.parametrize(
    "fields",
    [
        {"lists": {"colour": [1, 9, -1]}, "colour_choice": 7, "maps": {"l": {"a": 5}}},
        {"known": {"span": {"nanos": -500_000_000}, "instant": {"seconds": -1, "nanos": 1001}}},
        {"known": {"span": {"seconds": 31_557_600_000, "nanos": 1000}, "instant": {"seconds": 2**50}}},
        {"number": 0, "presence": {"a_bool": False}, "known": {"a_bool": {}, "span": {}}, "maps": {"o": {"": {}}}},
    ],
)
def test_copied_or_pickled_message_keeps_its_bytes(duplicate, fields):
    data = google.Everything(**fields).SerializeToString() + b"\xf8\x7f\x01"
    twin = duplicate(Everything.parse(data))
    assert bytes(twin) == Any.pack(twin).value == bytes(Any.pack(twin).unpack()) == data


def _exceptions():
    special = {
        errors.InvocationFailed: errors.InvocationFailed("no", actor_type="Cart", method="add", platform="rust"),
        errors.MessageTypeError: errors.MessageTypeError("A", "B", answer=True),
        errors.NotLeader: errors.NotLeader("node-1"),
        errors.RemoteProtocolError: errors.RemoteProtocolError("bad", 7),
        errors.TransactionAborted: errors.TransactionAborted("busy", retryable=True),
    }
    for cls in map(vars(errors).get, errors.__all__):
        if issubclass(cls, errors.RpcError):
            yield cls(Status.ABORTED, "no", b"details", trailing_metadata=MultiDictProxy(MultiDict(key="value")))
        else:
            yield special.get(cls) or cls("text")
    yield errors.ConnectError(errno.ECONNREFUSED, "refused", "path")
    yield JsonSyntaxError("bad", "{", 1)


def _observed(error):
    public = {name: value for name, value in vars(error).items() if not name.startswith("_")}
    return type(error), str(error), error.args, getattr(error, "errno", None), public


@duplicates
def test_copied_or_pickled_exception_keeps_class_text_and_attributes(duplicate):
    for error in _exceptions():
        error.add_note("a note")
        assert _observed(duplicate(error)) == _observed(error)


@duplicates
def test_copied_rpc_error_keeps_its_rich_details_without_the_channel(duplicate):
    error = errors.RpcError(Status.UNAVAILABLE, "down", b"x", unpack=lambda _: [ErrorInfo(reason="QUOTA")])
    assert duplicate(error).detail(ErrorInfo).reason == "QUOTA"


@duplicates
def test_copied_node_capabilities_keep_their_tags_read_only(duplicate):
    capabilities = NodeCapabilities(tags={"zone": "a"})
    twin = duplicate(capabilities)
    assert twin == capabilities
    with pytest.raises(TypeError, match="read-only"):
        twin.tags["zone"] = "b"


def test_cached_hash_of_a_node_id_is_not_pickled():
    """The hash of a string differs between processes."""
    node = NodeId("a", "b")
    before = pickle.dumps(node)
    hash(node)
    assert pickle.dumps(node) == before


@pytest.mark.slow
@pytest.mark.once
@duplicates
def test_public_constants_enums_and_defaults_survive_copy_and_pickle(duplicate, monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parents[4] / "scripts")
    values = []
    for module, names in import_module("website.reference").public().items():
        for found in (getattr(sys.modules[module], name) for name in names):
            if not isinstance(found, type):
                values += [found] if type(found).__module__.startswith("orbit_net") and not callable(found) else []
            elif issubclass(found, Enum):
                values += found
            elif dataclasses.is_dataclass(found) and found.__module__.startswith("orbit_net"):
                with contextlib.suppress(TypeError, errors.ConfigurationError):  # it has required arguments
                    values.append(found())
    assert len(values) > 300
    assert [value for value in values if duplicate(value) != value] == []
