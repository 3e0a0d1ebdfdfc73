"""Decoders that copy a dictionary of defaults, or the bytes of an element, give the results of those that do not."""

import dataclasses
import math
from contextlib import ExitStack, contextmanager
from unittest import mock

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import support.everything.everything.v1 as ours
from orbit_net import message as pb
from orbit_net._rpc.codec.functions import parse
from orbit_net._rpc.codec.generators import decoder
from orbit_net._rpc.codec.generators.compilation import source_of
from orbit_net.codec import Codec
from orbit_net.errors import DecodeError
from support.everything_strategies import messages, mutations

pytestmark = pytest.mark.once

KINDS = [one for one in vars(ours).values() if isinstance(one, type) and issubclass(one, pb.Message)]
PLAIN, SHORTCUTS = ({kind: {} for kind in KINDS} for _ in range(2))


@contextmanager
def compiled(functions):
    """Give all classes both shortcuts or neither, and keep their functions in ``functions``."""
    with ExitStack() as stack:
        wide, sliced = (math.inf, 0) if functions is PLAIN else (1, 1024)
        stack.enter_context(mock.patch.multiple(decoder, WIDE=wide, SLICED=sliced))
        for kind in KINDS:
            stack.enter_context(mock.patch.object(kind, "_orbit_net_functions", functions[kind], create=True))
        yield


def outcome(functions, data, cls, limit):
    with compiled(functions):
        try:
            message = Codec(max_elements=limit).decode(data, cls)
        except DecodeError as error:
            return type(error), str(error)
        return bytes(message), [(name, type(value)) for name, value in vars(message).items()]


@pytest.mark.release
@pytest.mark.parametrize("cls", [ours.Scalars, ours.Lists, ours.Maps, ours.WellKnown, ours.Everything])
@settings(max_examples=60, suppress_health_check=list(HealthCheck))
@given(st.data())
def test_merged_damaged_and_limited_input_decodes_alike(cls, data):
    whole = bytes(data.draw(messages(cls))) + bytes(data.draw(messages(cls)))
    for encoded in whole, data.draw(mutations(cls)):
        for limit in 100_000, data.draw(st.integers(1, 1 + len(whole) // 2)):
            assert outcome(SHORTCUTS, encoded, cls, limit) == outcome(PLAIN, encoded, cls, limit)


def wide(**options):
    numbers = [(f"f{number}", int, pb.field(number, "int32")) for number in range(1, 40)]
    fields = [*numbers, ("tags", list[str], pb.field(40, "string", repeated=True))]
    return dataclasses.make_dataclass("Wide", fields, bases=(pb.Message,), eq=False, repr=False, **options)


def test_wide_messages_share_no_list():
    kind = wide()
    assert "DEFAULTS" in source_of(kind)
    assert kind.parse(bytes(kind(tags=["a"]))).tags == ["a"]
    assert vars(kind.parse(b"")) == vars(kind())


def test_wide_message_with_slots_or_a_hook_is_assigned_field_by_field():
    seen = []

    def note(self, name, value):
        seen.append(name)
        object.__setattr__(self, name, value)

    for kind in wide(slots=True), wide(namespace={"__setattr__": note}):
        assert kind.parse(b"\x10\x05").f2 == 5
    assert "f2" in seen


def test_wide_message_merges_into_an_instance_of_a_subclass_with_slots():
    kind = wide()
    message = dataclasses.make_dataclass("Slotted", [], bases=(kind,), slots=True, eq=False)(f1=1)
    assert (parse(kind, b"\x10\x05", message).f1, message.f2) == (1, 5)


def test_wide_message_calls_a_setattr_that_is_added_after_its_first_use():
    kind, seen = wide(), []
    kind.parse(b"")

    def note(self, name, value):
        seen.append(name)
        object.__setattr__(self, name, value)

    kind.__setattr__ = note
    assert kind.parse(b"\x10\x05").f2 == 5
    assert seen == [*(one.name for one in dataclasses.fields(kind)), "_unknown_fields"]
