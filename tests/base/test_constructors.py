"""``parse``, ``from_dict`` and ``from_json`` on an instance, which betterproto would fill."""

import pickle

import pytest

from orbit_net._base import constructors
from orbit_net.proto.orbit.shared import NodeIdProto

pytestmark = pytest.mark.parametrize(
    ("method", "data"), [("parse", b"\x0a\x01a"), ("from_dict", {"key": "a"}), ("from_json", '{"key": "a"}')]
)


def test_call_on_a_held_empty_message_warns_at_the_caller_and_returns_a_new_one(method, data):
    held = NodeIdProto()
    with pytest.warns(RuntimeWarning, match=rf"does not fill.* NodeIdProto\.{method}\(\)") as warned:
        first, second = getattr(held, method)(data), getattr(held, method)(data)
    assert (first, held) == (NodeIdProto(key="a"), NodeIdProto())
    assert first is not second
    assert warned[0].filename == __file__


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("namespace", ["n", ""])
def test_call_is_logged_once_if_the_message_has_content_or_warnings_are_errors(method, data, namespace, caplog):
    constructors._logged.discard(NodeIdProto)
    held = NodeIdProto(namespace=namespace)
    assert [getattr(held, method)(data) for _ in range(2)] == [NodeIdProto(key="a")] * 2
    [record] = caplog.records
    assert (held, record.pathname) == (NodeIdProto(namespace=namespace), __file__)
    assert f"NodeIdProto.{method}()" in record.message


@pytest.mark.cpython
def test_call_on_the_class_or_on_a_temporary_message_does_not_warn(method, data, recwarn):
    on_class, on_temporary = getattr(NodeIdProto, method), getattr(NodeIdProto(), method)
    assert on_class(data) == on_temporary(data) == pickle.loads(pickle.dumps(on_class))(data) == NodeIdProto(key="a")
    chained = NodeIdProto().parse(b"\x0a\x01a")
    assert (chained.key, recwarn.list) == ("a", [])


def test_call_on_a_message_without_fields_yet_works(method, data):
    unpickled = NodeIdProto.__new__(NodeIdProto)
    assert getattr(unpickled, method)(data) == NodeIdProto(key="a")
