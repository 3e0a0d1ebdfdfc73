"""At most one member of a oneof is set, however the message was built."""

import copy
import inspect
import pickle
from dataclasses import dataclass, fields, replace
from random import Random

import pytest

from support.everything.everything.v1 import Everything
from support.everything_google import google

VALUES = {"number": 0, "text": "", "flag": False, "real": 1.5}
COPIES = [
    copy.copy,
    copy.deepcopy,
    replace,
    lambda one: pickle.loads(pickle.dumps(one)),
    lambda one: Everything.from_json(one.to_json()),
]


def test_random_assignments_leave_the_same_member_as_in_google_protobuf():
    random = Random(1)
    for _ in range(50):
        given = dict(random.sample(list(VALUES.items()), random.randrange(4)))
        ours, theirs = Everything(**given), google.Everything(**given)
        for name in random.choices(list(VALUES), k=4):
            assert (ours.WhichOneof("choice"), bytes(ours)) == (theirs.WhichOneof("choice"), theirs.SerializeToString())
            ours = random.choice(COPIES)(ours)
            if random.random() < 0.3:
                setattr(ours, name, None)
                theirs.ClearField(name)
            else:
                setattr(ours, name, VALUES[name])
                setattr(theirs, name, VALUES[name])


def test_dataclass_replace_switches_a_oneof_to_the_given_member():
    assert replace(Everything(text="a"), number=1) == Everything(number=1)
    assert replace(Everything(number=1), text="a") == Everything(text="a")


def test_unknown_oneof_is_an_error_that_lists_the_known_ones():
    with pytest.raises(ValueError, match=r"'choise'.*'choice'"):
        Everything().WhichOneof("choise")


def test_constructor_and_decoder_match_those_of_a_plain_dataclass():
    @dataclass(eq=False, repr=False)
    class Plain(Everything):
        pass

    assert list(inspect.signature(Everything).parameters) == list(inspect.signature(Plain).parameters)
    assert vars(Everything(text="a")) == vars(Plain(text="a")) == vars(Everything.parse(bytes(Plain(text="a"))))
    with pytest.raises(TypeError, match=r"Everything.*'txet'"):
        Everything(txet="a")


def test_setattr_of_a_subclass_sees_the_assignments_of_constructor_and_decoder():
    seen = set()

    class Watched(Everything):
        def __setattr__(self, name, value):
            seen.add((name, value == "a"))
            super().__setattr__(name, value)

    for make in (lambda: Watched(text="a"), lambda: Watched.parse(bytes(Everything(text="a")))):
        seen.clear()
        make()
        assert seen >= {(one.name, one.name == "text") for one in fields(Everything)}
