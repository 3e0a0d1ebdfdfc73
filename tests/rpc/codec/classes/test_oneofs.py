"""At most one member of a oneof is set, however the message was built."""

import copy
import inspect
import math
import pickle
from dataclasses import asdict, dataclass, fields, replace
from functools import wraps
from itertools import product
from random import Random

import pytest
from betterproto2 import field

from orbit_net.message import Message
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


class Forwarding(Everything):
    def __init__(self, /, *positional, **named):
        super().__init__(*positional, **named)


class FixedSignature(Everything):
    def __init__(self, /, number=None, text=None, **others):
        super().__init__(text=text, number=number, **others)


@dataclass(eq=False, repr=False)
class Extended(Everything):
    note: str = ""

    def __post_init__(self):
        super().__post_init__()


class Tracing(type(Everything)):
    def __call__(cls, /, **named):
        return super().__call__(**named)


class Traced(Everything, metaclass=Tracing):
    pass


class Checking(Everything):
    def __init__(self, /, **named):
        assert sum(named.get(name) is not None for name in VALUES) == 1
        super().__init__(**named)


class Observed(Everything):
    def __setattr__(self, name, value):
        super().__setattr__(name, value)


@pytest.mark.parametrize("kind", [Everything, Extended])
def test_field_table_of_a_message_with_a_oneof_is_a_plain_dict_of_its_fields(kind):
    for owner in (replace(kind(text="a"), number=1), kind):
        assert type(owner.__dataclass_fields__) is dict
        assert tuple(owner.__dataclass_fields__.values()) == fields(kind)


@pytest.mark.parametrize("kind", [Everything, Forwarding, FixedSignature, Extended, Traced, Checking, Observed])
def test_dataclass_replace_switches_a_oneof_to_the_given_member(kind):
    for change in (replace, getattr(copy, "replace", replace)):
        for old, new in product(VALUES, repeat=2):
            changed = change(kind(**{old: VALUES[old]}), **{new: VALUES[new]})
            assert vars(changed) == vars(kind(**{new: VALUES[new]}))
    assert replace(kind(real=math.nan), number=1).WhichOneof("choice") == "number"


def test_constructors_and_field_lists_of_a_subclass_see_nothing_of_replace():
    seen = []

    class Recording(Everything):
        def __init__(self, /, **named):
            seen.append(named)
            super().__init__(**named)

    names = [one.name for one in fields(Everything)]
    message = replace(Recording(text="a"), number=1)
    assert sorted(seen[-1]) == sorted(names)
    assert list(message.__dataclass_fields__) == [one.name for one in fields(message)] == list(asdict(message)) == names
    assert [one.name for one in Recording.__dataclass_fields__.values()] == names
    assert Recording(text="a", number=1).WhichOneof("choice") == "number"


@pytest.mark.parametrize("make", ["parse", "from_json", "from_dict"])
def test_replace_switches_a_oneof_of_the_first_instance_that_a_decoder_made(make):
    @dataclass(eq=False, repr=False)
    class Fresh(Everything):
        pass

    old = Everything(number=1)
    message = getattr(Fresh, make)({"parse": bytes(old), "from_json": old.to_json(), "from_dict": old.to_dict()}[make])
    assert replace(message, text="a").WhichOneof("choice") == "text"
    assert replace(replace(message, text="a"), number=2).WhichOneof("choice") == "number"


def test_replace_works_if_new_has_a_fixed_signature_and_after_the_constructor_was_patched():
    @dataclass(eq=False, repr=False)
    class Choice(Message):
        a: int | None = field(1, "int32", optional=True, group="one")
        b: int | None = field(2, "int32", optional=True, group="one")

    class Strict(Choice):
        def __new__(cls, a=None, b=None):
            return super().__new__(cls)

    assert replace(Strict(b=1), a=2) == Strict(a=2)
    assert replace(Choice(b=1), a=2).a == 2
    original = Choice.__init__
    Choice.__init__ = wraps(original)(lambda self, a=None, b=None: original(self, a, b))
    assert replace(Choice(b=1), a=2) == Choice(a=2)


def test_assignment_in_post_init_overrides_the_member_given_to_replace():
    class Normalized(Everything):
        def __post_init__(self):
            super().__post_init__()
            self.text = "a"

    assert replace(Normalized(), number=1).WhichOneof("choice") == "text"


def test_assignment_in_a_constructor_overrides_the_member_given_to_replace():
    class Fixed(Extended):
        def __init__(self, /, **named):
            super().__init__(**named)
            self.text = "a"

    assert replace(Fixed(), number=1).WhichOneof("choice") == "text"


def test_last_member_wins_in_a_message_built_while_another_object_is_replaced():
    @dataclass
    class Form:
        number: int
        text: str

        def __post_init__(self):
            self.message = Everything(number=self.number, text=self.text)

    assert replace(Form(0, "a"), number=1).message == Everything(text="a")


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
