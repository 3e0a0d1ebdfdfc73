"""A pytest plugin for an earlier release's tests. It records each outcome, and skips a test that needs a removed name.

A failure becomes a skip only if the test's own code asked for a private name of orbit_net that does not exist. The same
error inside the package is a bug, and so is a missing public name. An attribute of a class or an instance is private
only if it starts with an underscore, because public classes are defined in private modules too.

During collection, importing a removed name gives a :class:`Removed`, so the file's other tests still run.

``previous_release.py`` copies this file into the release's tree. It cannot import ``support``, which is the release's.
"""

import builtins
import json
import os
import re
from pathlib import Path
from traceback import walk_tb
from types import ModuleType, SimpleNamespace

import pytest

TREE = Path(__file__).resolve().parent
OUTCOMES = ".outcomes"
"""The folder of the tree in which each process writes a list of ``[case, outcome, reason]``."""
GONE = "not applicable: a private name is gone: "
"""The release's own plugin makes any skip with another start a failure in CI."""
_real_import = builtins.__import__


def is_private(name):
    return re.match(r"orbit_net(\.\w+)*\._(?!_)", name) is not None


def missing_private_name(error):
    """Return the private name that an error reports as missing, or None."""
    name = ""
    if isinstance(error, ModuleNotFoundError):
        name = error.name or ""
    elif isinstance(error, ImportError):
        if found := re.match(r"cannot import name '(\w+)' from '([\w.]+)'", str(error)):
            name = f"{found[2]}.{found[1]}"
    elif isinstance(error, AttributeError):
        name = _missing_attribute(error)
    return name if is_private(name) else None


def _missing_attribute(error):
    if isinstance(error.obj, ModuleType):
        return f"{error.obj.__name__}.{error.name}"
    if error.name:
        owner = error.obj if isinstance(error.obj, type) else type(error.obj)
        return f"{owner.__module__}.{owner.__name__}.{error.name}" if re.match("_(?!_)", error.name) else ""
    # monkeypatch names the owner only in the message.
    found = re.match(r"<(module '|class ')?([\w.]+).* has no attribute '(\w+)'", str(error))
    if found and (found[1] == "module '" or found[3].startswith("_")):
        return f"{found[2]}.{found[3]}"
    return ""


def is_from_package(error):
    """Return whether the package asked for the name. Its ``__getattr__`` only answers a caller."""
    for frame, _ in reversed(list(walk_tb(error.__traceback__))):
        path = Path(frame.f_code.co_filename)
        if path.is_relative_to(TREE / "tests"):
            return False
        if path.is_relative_to(TREE / "orbit_net") and frame.f_code.co_name != "__getattr__":
            return True
    return False


def removed_name(error):
    """Return the removed private name that is the only cause of a test's error, or None."""
    if isinstance(error, BaseExceptionGroup):
        names = [removed_name(one) for one in error.exceptions]
        return names[0] if all(names) else None
    if error is None or is_from_package(error):
        return None
    return missing_private_name(error) or removed_name(error.__cause__)


class Removed:
    """A placeholder for a removed name. Using it raises the error of its import."""

    def __init__(self, error):
        self._error = error

    def _fail(self, *_, **__):
        raise self._error.with_traceback(None)

    def __getattr__(self, name):
        if name.startswith("_"):  # pytest probes each global of a test module
            raise AttributeError(name)
        self._fail()

    __call__ = __instancecheck__ = __mro_entries__ = __getitem__ = __iter__ = __len__ = __str__ = _fail
    __eq__ = __lt__ = __le__ = __gt__ = __ge__ = __hash__ = __index__ = _fail
    __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = _fail
    __truediv__ = __rtruediv__ = __floordiv__ = __rfloordiv__ = _fail


def _import_name(module, name):
    try:
        return getattr(_real_import(module, fromlist=[name]), name)
    except (ImportError, AttributeError) as error:
        if removed_name(error):
            return Removed(error)
        if isinstance(error, AttributeError):
            raise ImportError(f"cannot import name {name!r} from {module!r}") from error
        raise


def _import(name, globals=None, locals=None, fromlist=(), level=0):  # noqa: A002 - the signature of __import__
    if name.startswith("orbit_net") and fromlist and "*" not in fromlist:
        importer = Path((globals or {}).get("__file__", ""))
        if importer.is_relative_to(TREE / "tests"):
            return SimpleNamespace(**{one: _import_name(name, one) for one in fromlist})
    return _real_import(name, globals, locals, fromlist, level)


def _skip_if_removed(report, call):
    if report.failed and call and call.excinfo and (name := removed_name(call.excinfo.value)):
        report.outcome = "skipped"
        report.longrepr = (report.fspath, 0, GONE + name)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(builtins, "__import__", _import)
        report = yield
    return _skip_if_removed(report, getattr(report, "call", None))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call):
    return _skip_if_removed((yield), call)


class Recorder:
    """The outcomes that one process sees. Only a worker sees a deselection, and only the controller a crash."""

    def __init__(self):
        self._outcomes = []

    def pytest_deselected(self, items):
        self._outcomes += [(item.nodeid, "deselected", "") for item in items]

    def pytest_runtest_logreport(self, report):
        if report.failed:
            self._outcomes.append((report.nodeid, "failed", ""))
        elif report.skipped and not hasattr(report, "wasxfail"):
            self._outcomes.append((report.nodeid, "skipped", report.longrepr[2].removeprefix("Skipped: ")))
        elif report.when == "call":
            self._outcomes.append((report.nodeid, "passed", ""))

    def pytest_collectreport(self, report):
        self.pytest_runtest_logreport(report)

    def pytest_sessionfinish(self):
        (TREE / OUTCOMES / f"{os.getpid()}.json").write_text(json.dumps(self._outcomes), "utf-8")


def pytest_configure(config):
    config.addinivalue_line("markers", "timed")  # selections name it, and releases before 0.8.0 lack it
    config.pluginmanager.register(Recorder())
