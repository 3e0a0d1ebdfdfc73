"""Attribute docstrings of public classes, which Sphinx looks for in the public module instead of the defining one."""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path

from sphinx.pycode import ModuleAnalyzer

import orbit_net

_PUBLIC_CLASS = re.compile(r'@set_module\("([\w.]+)"\)\n.*?^class (\w+)', re.DOTALL | re.MULTILINE)


def share() -> None:
    """Copy what Sphinx knows about the attributes of each public class to the analyzer of its public module."""
    for path in Path(orbit_net.__file__).parent.rglob("*.py"):
        if classes := _PUBLIC_CLASS.findall(path.read_text("utf-8")):
            source = ModuleAnalyzer.for_file(path, path.stem)
            source.analyze()
        for module, name in classes:
            # Otherwise Sphinx also indexes the private path, once for each module that exports the class.
            if (public := getattr(import_module(module), name, None)) is not None:
                public.__module__ = module
            target = ModuleAnalyzer.for_module(module)
            target.analyze()
            target.attr_docs.update({key: lines for key, lines in source.attr_docs.items() if key[0] == name})
            target.annotations.update({key: text for key, text in source.annotations.items() if key[0] == name})
            target.tagorder.update({key: n for key, n in source.tagorder.items() if key.startswith(f"{name}.")})
