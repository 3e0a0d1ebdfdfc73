"""Lookup of tools installed from npm."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

__all__ = ["node_tool"]

_INSTALLED = Path(__file__).parents[2] / ".tools/node" / "node_modules" / ".bin"


def node_tool(name: str) -> str:
    """Return the path of a program; skip the test where it is not installed."""
    found = shutil.which(name, path=os.pathsep.join([str(_INSTALLED), os.environ.get("PATH", os.defpath)]))
    if found is None:
        pytest.skip(f"{name} is not installed")
    return found
