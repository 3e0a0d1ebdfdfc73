"""Large messages of betterproto's classes, which its own parser decodes."""
# ruff: noqa: RUF009 - betterproto declares fields by calls

import threading
from dataclasses import dataclass
from functools import partial

import pytest

from orbit_net._rpc.reading import slices
from orbit_net._rpc.reading.lanes import Sender
from orbit_net._rpc.reading.reading import Reading
from orbit_net.codec import Codec

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once]

betterproto = pytest.importorskip("betterproto")


@dataclass(eq=False, repr=False)
class OldNames(betterproto.Message):
    names: list[str] = betterproto.string_field(1)


@dataclass(eq=False, repr=False)
class OldHooked(betterproto.Message):
    def __post_init__(self):
        super().__post_init__()


@dataclass(eq=False, repr=False)
class OldOuter(betterproto.Message):
    names: list[str] = betterproto.string_field(1)
    inner: OldHooked = betterproto.message_field(2)


@pytest.mark.parametrize(("cls", "threads"), [(OldNames, 1), (OldOuter, 0)])
async def test_betterproto_class_leaves_the_loop_unless_it_contains_a_hook(cls, threads, monkeypatch):
    started = []
    monkeypatch.setattr(slices, "Thread", lambda **options: started.append(1) or threading.Thread(**options))
    names = ["x" * 1_000] * 300
    reading = Reading(bytes(cls(names=names)), partial(Codec().decode, message_type=cls), Sender("request", "", ""))
    assert (await reading.finish()).names == names
    assert len(started) == threads
