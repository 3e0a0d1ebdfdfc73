"""A pytest plugin, ``-p support.hidden_names``, that hides the optional private names of :mod:`support.tricks`.

It renames them in the package's source as that is imported, so each fallback runs, while the libraries that own the
names still have them. Tests marked ``private_names`` are skipped. Subprocesses are not affected.
"""

import re
import sys
from importlib.machinery import PathFinder, SourceFileLoader

import pytest

from support.tricks import OPTIONAL

_HIDDEN = {f"orbit_net.{path.removesuffix('.py').replace('/', '.')}": names for path, names in OPTIONAL.items()}


class _Loader(SourceFileLoader):
    def get_code(self, fullname):
        """Compile the changed source, and neither read nor write cached bytecode."""
        source = re.sub(rf"\b({'|'.join(_HIDDEN[fullname])})\b", r"\1_hidden", self.get_source(fullname))
        return self.source_to_code(source, self.path)


class _Finder:
    @staticmethod
    def find_spec(name, path=None, target=None):
        if name not in _HIDDEN:
            return None
        spec = PathFinder.find_spec(name, path)
        spec.loader = _Loader(name, spec.origin)
        return spec


sys.meta_path.insert(0, _Finder)


def pytest_collection_modifyitems(items):
    for item in items:
        if item.get_closest_marker("private_names"):
            item.add_marker(pytest.mark.skip(reason="not applicable: the private names are hidden"))


def pytest_collection_finish():
    missed = [name for name in _HIDDEN if name in sys.modules and not isinstance(sys.modules[name].__loader__, _Loader)]
    if missed:
        raise pytest.UsageError(f"cannot hide the private names of {', '.join(missed)}: imported before this plugin")
