"""Import paths and pickles of earlier releases, and the module that public classes show.

``deep-imports.txt`` lists each public name by the module that defined or re-exported it in a release, with the public
module that has it. ``data/pickles-COMMIT.txt`` has an expression and its pickle, in base64, on each line.
"""

import base64
import dataclasses
import inspect
import json
import pickle
import re
import subprocess
import sys
import typing
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

import orbit_net.messaging
import pytest
from orbit_net._base.moved import MOVES
from website.reference import public

import orbit_net.client
from orbit_net._base.public import is_value
from orbit_net.actors import Actor, ActorServer
from orbit_net.client import Channel
from orbit_net.server import Server
from support.api_check import read_lines
from support.releases import COMMITS, check_out, run_on

HERE = Path(__file__).parent
pytestmark = pytest.mark.once


def test_every_deep_import_of_a_public_name_works_and_warns():
    rows = [line.split("\t") for line in read_lines(HERE / "deep-imports.txt")]
    assert ["orbit_net.client.channel", "Channel", "orbit_net.client"] in rows
    for old, name, current in rows:
        module = import_module(old)
        if hasattr(module, "__file__"):  # it has not moved
            found = getattr(module, name)
        else:
            with pytest.warns(DeprecationWarning, match=f"{old}.{name}"):
                found = getattr(module, name)
        assert found is getattr(import_module(current), name), (old, name)


def test_deprecated_import_warns_at_the_import_line_and_names_the_replacement():
    with pytest.warns(DeprecationWarning, match=r"use orbit_net\.client\.Channel$") as caught:
        from orbit_net.client.channel import Channel
    assert Channel is orbit_net.client.Channel
    assert {warning.filename for warning in caught} == {__file__}


def test_documented_names_of_moved_private_modules_still_import():
    with pytest.warns(DeprecationWarning, match="orbit_net.wire.keepalive"):
        from orbit_net.wire.keepalive import Keepalive, KeepaliveAction
    assert (Keepalive.__name__, KeepaliveAction.__name__) == ("Keepalive", "KeepaliveAction")


def test_importing_a_deprecated_module_does_not_shadow_the_function_of_the_same_name():
    import_module("orbit_net.messaging.current_invocation")
    assert callable(orbit_net.messaging.current_invocation)


def test_misspelt_deprecated_import_path_raises_import_error():
    with pytest.raises(ModuleNotFoundError, match=r"orbit_net\.client\.chanel"):
        import_module("orbit_net.client.chanel")
    with pytest.raises(ImportError, match="Chanel"):
        from orbit_net.client.channel import Chanel  # noqa: F401


@pytest.mark.slow
def test_old_deep_import_works_and_the_moved_module_table_loads_lazily():
    program = """
import sys, orbit_net.client, orbit_net.server
orbit_net.client.Channel, orbit_net.server.Server
assert "orbit_net._base.moved" not in sys.modules
from orbit_net.raft.core.raft import RaftCore
from orbit_net.client.channel import *
import orbit_net.raft
print(RaftCore is orbit_net.raft.RaftCore, Channel is orbit_net.client.Channel)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout == "True True\n"


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.parametrize("release", ["3c412de", "b30e306e", "1ac8a93a"])
def test_pickles_of_an_earlier_release_load(release):
    namespace = {name.rpartition(".")[2]: import_module(name) for name in public() if name.count(".") == 1}
    rows = [line.split("\t") for line in read_lines(HERE / "data" / f"pickles-{release}.txt")]
    assert rows
    for expression, data in rows:
        loaded, expected = pickle.loads(base64.b64decode(data)), eval(expression, namespace)
        assert (type(loaded), repr(loaded)) == (type(expected), repr(expected))
        # The later sets have a function, and settings whose default sizes are of a private class.
        if release == "3c412de" and (not isinstance(loaded, type) or is_value(loaded)):
            assert b"orbit_net._" not in pickle.dumps(loaded), expression


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.parametrize("release", COMMITS)
def test_pickled_values_of_an_earlier_release_land_in_their_own_fields(release, tmp_path):
    """A frozen dataclass with slots is pickled as a list. So a new field must come after the older arguments."""
    tree = check_out(COMMITS[release], tmp_path)
    classes = json.loads(run_on(tree, "pickled_fields", json.dumps(list(public()))))
    assert "orbit_net.client:ChannelSettings" in classes
    for path, old_names in classes.items():
        module, _, name = path.partition(":")
        cls = getattr(import_module(module), name)
        loaded = object.__new__(cls)
        loaded.__setstate__(old_names)  # the value of each field is its name
        values = {field.name: getattr(loaded, field.name) for field in dataclasses.fields(cls)}
        assert [values[one] for one in old_names] == old_names, path
        assert dataclasses.MISSING not in values.values(), path


@pytest.mark.slow
def test_relocated_module_is_found_at_its_former_path():
    for former, move in MOVES.items():
        if not move.is_deprecated:
            assert import_module(former) is import_module(*move.targets)


@pytest.mark.slow
@pytest.mark.parametrize("release", [*COMMITS][[*COMMITS].index("0.5.0") :])
def test_every_module_of_a_recent_release_can_still_be_found(tmp_path, release):
    """A pickle may name any of them. The three that are gone held only the state of a running event loop."""
    tree = check_out(COMMITS[release], tmp_path, "orbit_net")
    paths = [path.relative_to(tree).with_suffix("") for path in (tree / "orbit_net").rglob("[a-z]*.py")]
    names = {".".join(path.parts) for path in paths}
    assert {name for name in names if find_spec(name) is None} == names & {
        "orbit_net._cluster.actors.caller_limit",
        "orbit_net._rpc.interceptors.adaptive_limit",
        "orbit_net._rpc.pacer",
    }


def test_pickle_that_names_a_former_private_module_loads():
    assert pickle.loads(b"corbit_net._cluster.actors.actor_server\nActorServer\n.") is ActorServer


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


def test_class_imported_by_its_old_alias_has_the_documented_standard_name():
    page = (HERE.parents[1] / "docs" / "reference" / "compatibility.md").read_text("utf-8")
    table = page.partition("| Standard name | Original name |")[2].partition("\n\n")[0]
    rows = [[re.findall(r"`([\w.]+)`", cell) for cell in line.split("|")[1:4]] for line in table.splitlines()[3:]]
    assert rows
    for [module], standard, original in rows:
        for new, old in zip(standard, original, strict=True):
            if "." not in new:
                assert getattr(import_module(f"orbit_net.{module}"), old).__name__ == new
