"""Public values and errors name their public module, so that a pickled snapshot outlives a move of their source.

``data/pickles-COMMIT.txt`` has an expression and the pickle that the commit made of it, in base64, on each line.
"""

import base64
import inspect
import pickle
import typing
from importlib import import_module
from pathlib import Path

import pytest
from website.reference import public

import orbit_net.client
from orbit_net._base.public import is_value
from orbit_net.actors import Actor
from orbit_net.client import Channel
from orbit_net.server import Server

HERE = Path(__file__).parent
pytestmark = pytest.mark.once

PICKLES = [line.split("\t") for line in (HERE / "data" / "pickles-798a1f5d.txt").read_text("utf-8").splitlines()]


@pytest.mark.parametrize(("expression", "data"), PICKLES, ids=[expression for expression, _ in PICKLES])
def test_value_that_the_last_release_has_pickled_loads(expression, data):
    module = expression.partition(".")[0]
    namespace = {name: import_module(f"orbit_net.{name}") for name in (module, "model", "status")}
    loaded, expected = pickle.loads(base64.b64decode(data)), eval(expression, namespace)
    assert (type(loaded), repr(loaded)) == (type(expected), repr(expected))


def test_public_value_and_error_classes_report_a_public_module_as_their_module():
    modules = public()
    wrong = []
    for module, names in modules.items():
        for name in names:
            value = getattr(import_module(module), name)
            if not isinstance(value, type) or not value.__module__.startswith("orbit_net"):
                continue
            if not is_value(value):
                continue
            shown = value.__module__
            if shown not in modules or getattr(import_module(shown), value.__name__) is not value:
                wrong.append(f"{module}.{name} shows {shown}")
    assert wrong == []


def test_inspect_finds_the_source_of_public_classes_that_are_not_values():
    values = [getattr(import_module(module), name) for module, names in public().items() for name in names]
    classes = {one for one in values if isinstance(one, type)}
    ours = [one for one in classes if one.__module__.startswith("orbit_net._") and not is_value(one)]
    assert {Channel, Server, Actor} <= set(ours)
    for one in (Channel, Server, Actor):
        assert f"class {one.__name__}" in inspect.getsource(one)
    # getsource() parses the whole file for each class, which is too slow for all of them.
    for one in ours:
        assert f"class {one.__name__}" in Path(inspect.getsourcefile(one)).read_text("utf-8"), one


def test_annotations_of_public_classes_can_be_evaluated():
    from orbit_net.model import AddressableReference, Key

    assert typing.get_type_hints(AddressableReference)["key"] == Key
    assert typing.get_type_hints(orbit_net.client.BackoffPolicy)["jitter"] is float
