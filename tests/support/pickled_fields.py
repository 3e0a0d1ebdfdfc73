"""Prints the fields of the dataclasses that are pickled as values without names. Runs on every release."""

import dataclasses
import json
import sys
from importlib import import_module


def positional_fields(modules):
    """Return the names of the fields, by the public name of each such class in ``modules``."""
    found = {}
    for path in modules:
        try:
            module = import_module(path)
        except ImportError:  # a later release has added it
            continue
        for name in getattr(module, "__all__", ()):
            value = getattr(module, name)
            if isinstance(value, type) and dataclasses.is_dataclass(value) and "__setstate__" in vars(value):
                found[f"{path}:{name}"] = [field.name for field in dataclasses.fields(value)]
    return found


if __name__ == "__main__":
    json.dump(positional_fields(json.load(sys.stdin)), sys.stdout)
