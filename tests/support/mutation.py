"""Mutation testing: inject a bug into a function to check that the tests detect it."""

import importlib.util
import inspect
import textwrap
from dataclasses import dataclass


@dataclass(frozen=True)
class Bug:
    """A mutation that replaces ``old`` with ``new`` in ``owner.function``.

    ``seed`` is the first simulation seed that detects it, with ``variant`` if given.
    """

    owner: object
    function: str
    old: str
    new: str
    variant: object = None
    seed: int = 1

    def inject(self, monkeypatch):
        """Patch the function with the mutated version."""
        mutate(monkeypatch, self.owner, self.function, self.old, self.new)


def load_tests(path):
    """Return a module of tests, whose functions are called one by one."""
    spec = importlib.util.spec_from_file_location(f"mutated_{path.stem}", path)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def mutate(monkeypatch, owner, name, old, new):
    """Replace a function, or a property, by itself with a bug."""
    original = getattr(owner, name)
    original = inspect.unwrap(getattr(original, "fget", original))  # a decorator's wrapper has other globals
    source = textwrap.dedent(inspect.getsource(original))
    assert source.count(old) == 1, f"{old!r} is not in {name} once: the mutant is out of date"
    namespace = {}
    exec("from __future__ import annotations\n" + source.replace(old, new), original.__globals__, namespace)
    monkeypatch.setattr(owner, name, namespace[name])
