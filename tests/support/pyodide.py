"""Run programs in Pyodide (CPython on WebAssembly) under Node.js."""

from __future__ import annotations

import shutil
import subprocess
import zipfile
from importlib.machinery import EXTENSION_SUFFIXES
from importlib.metadata import distribution, requires
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import orbit_net
from support.timeouts import HANG

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["run_in_pyodide"]

_NODE = Path(__file__).parents[2] / ".tools/node"

# Exits explicitly, because cancelled timers keep running in JavaScript.
_SCRIPT = """
const { readFileSync } = require('node:fs');
const run = async () => {
  const pyodide = await require('pyodide').loadPyodide();
  pyodide.unpackArchive(new Uint8Array(readFileSync(process.argv[1])), 'zip', { extractDir: '/packages' });
  pyodide.runPython('import sys; sys.path.insert(0, "/packages")');
  await pyodide.runPythonAsync(readFileSync(0, 'utf8'));
};
run().then(() => process.exit(0), (error) => { console.error(error.message); process.exit(1); });
"""


def run_in_pyodide(program: str, folder: Path, *packages: Path) -> str:
    """Run a program, which may await, and return what it prints; skip the test where there is no Pyodide.

    It has orbit_net, what that cannot be without, and ``packages``, all from an archive that is made in ``folder``.
    """
    node = shutil.which("node")
    if node is None or not (_NODE / "node_modules" / "pyodide").is_dir():
        pytest.skip("node or its package pyodide is not installed")
    archive = folder / "packages.zip"
    with zipfile.ZipFile(archive, "w") as opened:
        for name, file in _needed(Path(orbit_net.__file__).parent, *packages):
            opened.write(file, name)
    done = subprocess.run(
        [node, "-e", _SCRIPT, archive],
        cwd=_NODE,
        input=program,
        capture_output=True,
        text=True,
        timeout=HANG,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    return done.stdout


def _needed(*packages: Path) -> Iterator[tuple[str, Path]]:
    """Yield the name and the place of each file but those with compiled code."""
    for package in packages:
        for file in package.rglob("*.py"):
            yield str(file.relative_to(package.parent)), file
    for name in _dependencies("orbit-net") - {"orbit-net"}:
        for file in distribution(name).files or ():
            if ".." not in file.parts and not file.name.endswith((".pyc", *EXTENSION_SUFFIXES)):
                yield str(file), Path(str(file.locate()))


def _dependencies(name: str) -> set[str]:
    """Return a distribution and all that it needs without any extra."""
    wanted = map(Requirement, requires(name) or ())
    needed = [one.name for one in wanted if one.marker is None or one.marker.evaluate({"extra": ""})]
    return {canonicalize_name(name)}.union(*map(_dependencies, needed))
