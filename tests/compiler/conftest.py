"""The protos of this directory, compiled once and importable as the package ``shop_generated``."""

from __future__ import annotations

import importlib
import os
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType

import pytest

from orbit_net.cli import main
from orbit_net.compiler import compile_protos, write

PROTOS = Path(__file__).parent / "protos"


@pytest.fixture(scope="session")
def protos() -> Path:
    """The directory of the protos that these tests compile."""
    return PROTOS


@pytest.fixture(scope="session")
def generated() -> dict[str, str]:
    """Every generated file, from path to text."""
    return compile_protos(sorted(map(str, PROTOS.rglob("*.proto"))), [PROTOS])


@pytest.fixture(scope="session")
def load(generated: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], ModuleType]]:
    """Import a module of the generated package."""
    directory = tmp_path_factory.mktemp("generated")
    write(generated, directory / "shop_generated")
    sys.path.insert(0, str(directory))
    yield lambda name: importlib.import_module(f"shop_generated.{name}")
    sys.path.remove(str(directory))
    for name in [name for name in sys.modules if name.startswith("shop_generated")]:
        del sys.modules[name]


@pytest.fixture
def shop(load: Callable[[str], ModuleType]) -> ModuleType:
    """The messages of acme.shop.v1."""
    return load("acme.shop.v1")


@pytest.fixture
def services(load: Callable[[str], ModuleType]) -> ModuleType:
    """The stubs and bases of acme.shop.v1."""
    return load("acme.shop.v1.services")


@pytest.fixture
def gen(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Callable[[dict[str, str]], str]:
    """Run ``orbit-net gen`` on protos, given from path to text, and return what it complains of.

    What it generates is below ``tmp_path / "out"``; after a complaint, which must be one line, there is nothing. Line
    and column are left out.
    """

    def run(protos: dict[str, str]) -> str:
        for name, text in protos.items():
            path = tmp_path / "in" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, encoding="utf-8", newline="")
        status = main(["gen", f"--proto-path={tmp_path / 'in'}", f"--out={tmp_path / 'out'}", *protos])
        complaint = re.sub(r"(?m)^note: .*\n", "", capsys.readouterr().err)
        assert status == bool(complaint)
        if complaint:
            assert complaint.startswith(("orbit-net gen: ", f"{tmp_path / 'in'}{os.sep}"))
            assert complaint.count("\n") == 1
            assert not (tmp_path / "out").exists()
        complaint = complaint.removeprefix("orbit-net gen: ").removeprefix(f"{tmp_path / 'in'}{os.sep}").rstrip("\n")
        return re.sub(r"^(\S+\.proto):\d+:\d+: ", r"\1: ", complaint)

    return run


@pytest.fixture
def imported(tmp_path: Path) -> Iterator[Callable[[str], ModuleType]]:
    """Import a module of what ``gen`` has generated; the empty name is that of the files without a package."""
    before = set(sys.modules)
    sys.path.insert(0, str(tmp_path))
    yield lambda name: importlib.import_module(f"out.{name}".rstrip("."))
    sys.path.remove(str(tmp_path))
    for name in set(sys.modules) - before:
        if name.split(".")[0] == "out":
            del sys.modules[name]


class Project:
    """The current folder, in which ``orbit-net gen`` writes to ``out``."""

    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        self._capsys = capsys
        self.errors = ""

    def add(self, files: dict[str, str]) -> None:
        """Write files. A proto gets the syntax line of proto3."""
        for name, text in files.items():
            Path(name).parent.mkdir(parents=True, exist_ok=True)
            Path(name).write_text(
                f'syntax = "proto3"; {text}' if name.endswith(".proto") else text, "utf-8", newline="\n"
            )

    def gen(self, *arguments: str) -> int:
        """Return the exit status, and keep standard error in ``errors``."""
        status = main(["gen", "--out=out", *arguments])
        self.errors = self._capsys.readouterr().err
        return status

    def output(self, folder: str = "out") -> dict[str, str]:
        """Return the modules of a folder by path."""
        return {path.relative_to(folder).as_posix(): path.read_text("utf-8") for path in Path(folder).rglob("*.py")}


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Project:
    """An empty project."""
    monkeypatch.chdir(tmp_path)
    return Project(capsys)
