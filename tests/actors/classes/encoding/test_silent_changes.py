"""Values that would change unnoticed are logged: dates as defaults, union members and unknown fields."""

from dataclasses import dataclass, field, make_dataclass
from datetime import date
from decimal import Decimal
from enum import IntEnum

import pytest

from orbit_net._actors.classes.encoding.state import StateCodec
from orbit_net.actors import Actor
from support.wallets import ScriptedStore


def codec_of(annotation, factory):
    kind = make_dataclass("State", [("value", annotation, field(default_factory=factory)), ("limit", int, 100)])
    return kind, StateCodec(kind, "Box")


class Switch(IntEnum):
    ON = 1


class Calendar:
    @staticmethod
    def today():
        return date(2020, 1, 1)


def current_day():
    return Calendar.today()


@dataclass
class Membership:
    since: date = field(default_factory=current_day)


class Member(Actor[Membership]):
    async def since(self) -> date:
        return self.state.since


@pytest.mark.anyio
async def test_reading_a_state_with_todays_date_as_a_default_saves_nothing(actor_cluster, caplog):
    store = ScriptedStore()
    await (await actor_cluster(Member, store=store)).actor(Member, "a").since()
    assert store.commits == []
    assert "has changed" not in caplog.text


def test_default_that_changes_later_is_logged_once(caplog):
    values = [1]
    _, codec = codec_of(int, lambda: values[-1])
    for value in (1, 2, 3):
        values.append(value)
        codec.default()
        assert caplog.text.count("the default state of Box has changed") == (value > 1)


@pytest.mark.parametrize(
    ("annotation", "value", "is_refused"),
    [
        (dict[Decimal | int, str], {1: ""}, True),
        (dict[Decimal | int, str], {Decimal(1): ""}, False),
        (dict[float | None, str], {1: ""}, False),
        (dict[tuple[Decimal | float, int], str], {(Decimal(1), 1): ""}, False),
        (list[float] | list[int], [1], False),
        (float | str, 1, False),
        (Switch | bool, True, True),
    ],
)
def test_value_that_would_be_read_back_as_another_union_member_is_refused(annotation, value, is_refused):
    kind, codec = codec_of(annotation | None, lambda: None)
    if is_refused:
        with pytest.raises(ValueError, match="read back as an equal"):
            codec.write(kind(value))
    else:
        assert codec.read(codec.write(kind(value))).value == value


def desk_of(invoice):
    class Desk(Actor):
        async def get(self) -> invoice:
            return invoice()

        async def put(self, invoices: list[invoice]) -> None:
            pass

    return Desk


@pytest.mark.anyio
async def test_client_that_has_dropped_unknown_fields_is_warned_when_it_sends_the_object_back(actor_cluster, caplog):
    old = make_dataclass("Invoice", [("number", int, 1)], slots=True)  # takes no weak reference
    new = make_dataclass("Invoice", [("number", int, 1), ("paid", bool, True)])
    desk = (await actor_cluster(desk_of(new))).actor(desk_of(old), "a")
    await desk.put([old()])
    invoice = await desk.get()
    await desk.put([])
    assert "upgrade this caller" not in caplog.text
    await desk.put([invoice])
    await desk.put([await desk.get()])
    assert caplog.text.count("upgrade this caller") == 1
