"""Replicas iterate over a ``CopyOnWriteDict`` in one order, whatever their process and their history."""

import copy
import pickle
from collections import UserString
from dataclasses import dataclass

import pytest

from orbit_net.raft import CopyOnWriteDict, KeyValueStore, UserCommand
from support.programs import output_of

ORDERS = """
import datetime, enum, random, sys, zlib
from collections import UserString
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.raft import CopyOnWriteDict

Colour = enum.Enum("Colour", [f"c{number}" for number in range(500)])
for make in (
    "job-{}".format,
    lambda number: b"%d" % number,
    lambda number: UserString(number),
    lambda number: ("tenant", number, None),
    lambda number: frozenset({"a", "b", number}),
    lambda number: NodeId(str(number)),
    lambda number: AddressableReference("Account", StringKey(str(number))),
    lambda number: datetime.date.fromordinal(number),
    Colour,
):
    numbers = list(range(1, 501))
    random.Random(sys.argv[1]).shuffle(numbers)
    values = CopyOnWriteDict()
    values.update((make(number), number) for number in numbers[:250])
    if sys.argv[1] == "1":
        list(values)
    values.update((make(number), number) for number in numbers[250:])
    assert sorted(values.values()) == sorted(numbers)
    print(zlib.crc32(repr(list(values.values())).encode()))
"""


class Name(str):
    """A string that ignores case."""

    def __hash__(self):
        return hash(self.casefold())

    def __eq__(self, other):
        return self.casefold() == other.casefold()


def filled(keys):
    values = CopyOnWriteDict()
    values.update(dict.fromkeys(keys, 0))
    return values


@pytest.mark.slow
def test_order_depends_on_neither_the_process_nor_the_order_of_insertion(monkeypatch):
    orders = []
    for seed in "12":
        monkeypatch.setenv("PYTHONHASHSEED", seed)
        orders.append(output_of(ORDERS, seed))
    assert orders[0] == orders[1]


def test_order_is_fixed_so_that_a_log_gives_the_same_state_in_later_releases():
    assert "".join(filled("abcdefgh")) == "hedgfacb"
    assert list(filled([4_097, 3, 1, 2])) == [4_097, 1, 2, 3]


@pytest.mark.parametrize("kind", [CopyOnWriteDict, dict])
def test_store_that_was_restored_has_the_order_of_one_that_applied_the_log(kind):
    applied, restored = KeyValueStore(), KeyValueStore()
    applied.values, restored.values = kind(), kind()
    for number in range(2_000):
        applied.apply(number, UserCommand({"Put": {"key": f"job-{number}", "value": number}}))
        if number % 500 == 0:
            applied.values.pop(next(iter(applied.values)))
    list(restored.restore_pieces(applied.snapshot_pieces()))
    assert list(restored.values.items()) == list(applied.values.items())


@pytest.mark.parametrize(
    ("stored", "equal"),
    [("ann", UserString("ann")), (UserString("ann"), "ann"), (Name("Ann"), Name("ANN")), (Name("Ann"), "ann")],
)
def test_key_is_found_replaced_and_deleted_under_any_equal_key(stored, equal):
    values = filled([stored])
    assert list(values) == [stored]
    values[equal] = 1
    assert [(str(key), value) for key, value in values.items()] == [(str(stored), 1)]
    del values[equal]
    assert list(values) == []
    values[equal] = 2
    assert list(map(str, values)) == [str(equal)]


def test_key_that_is_deleted_during_an_iteration_is_left_out():
    values = filled(map(str, range(9_000)))
    keys = iter(values)
    next(keys)
    for number in range(9_000):
        del values[str(number)]
    assert list(keys) == []


def test_index_is_neither_pickled_nor_shared_with_a_copy():
    values = filled("ab")
    before = pickle.dumps(values)
    assert sorted(values) == ["a", "b"]
    assert pickle.dumps(values) == before
    assert b"_key_order" not in before
    del copy.copy(values)["a"]
    assert sorted(values) == ["a", "b"]


@pytest.mark.parametrize("field", ["unhashable", "cycle", "view"])
def test_key_whose_own_hash_leaves_out_a_field_is_iterated(field):
    @dataclass(eq=False)
    class Key:
        name: str
        detail: object = None

        def __hash__(self):
            return hash(self.name)

    @dataclass(frozen=True)
    class Detail:
        tags: object

    key, values = Key("ann"), CopyOnWriteDict()
    key.detail = {"unhashable": Detail({}), "cycle": key, "view": memoryview(bytearray(1))}[field]
    values[key] = 1
    assert list(values) == [key]


def test_index_that_is_built_at_once_has_the_order_of_one_that_grows():
    keys = ["", "é", "\ud800", *(f"key{number}" for number in range(9_000))]
    late, early = CopyOnWriteDict(), CopyOnWriteDict()
    assert not list(early)
    for values in (late, early):
        values.update(dict.fromkeys(keys))
    assert list(late) == list(early)


def test_key_that_is_deleted_while_the_index_is_built_is_left_out():
    class Deleting(UserString):
        """Deletes itself when it is indexed, as another thread could."""

        is_armed = False

        def __hash__(self):
            if self.is_armed:
                self.is_armed = False
                del values[self]
            return super().__hash__()

    values, key = CopyOnWriteDict(), Deleting("gone")
    values.update({key: 1, "kept": 2})
    key.is_armed = True
    assert dict(values) == {"kept": 2}


class ItemsAsState:
    def __getstate__(self):
        return dict(self)

    def __setstate__(self, state):
        self.__init__()
        self.update(state)


class Mixed(CopyOnWriteDict, ItemsAsState):
    __setstate__ = ItemsAsState.__setstate__


def test_mixin_may_choose_the_pickled_state():
    values = Mixed()
    values["ann"] = 1
    assert dict(pickle.loads(pickle.dumps(values))) == {"ann": 1}
