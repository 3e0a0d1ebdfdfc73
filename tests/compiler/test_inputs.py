"""Which files are meant by files, folders and patterns, and how protos import them."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from orbit_net.compiler import CompileError, compile_protos
from orbit_net.compiler.inputs import find_inputs

Make = Callable[..., None]


@pytest.fixture
def make(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Make:
    """Make empty files below the working directory."""
    monkeypatch.chdir(tmp_path)

    def files(*names: str) -> None:
        for name in names:
            Path(name).parent.mkdir(parents=True, exist_ok=True)
            Path(name).touch()

    return files


def _names(*given: str, roots: tuple[str, ...] = ()) -> list[str]:
    return list(find_inputs(given, list(map(Path, roots))).names)


@pytest.mark.parametrize(
    ("given", "roots", "names"),
    [
        (["protos/acme/a.proto"], [], ["protos/acme/a.proto"]),
        (["protos"], [], ["acme/a.proto", "acme/b.proto"]),
        (["protos", "more"], [], ["acme/a.proto", "acme/b.proto", "c.proto"]),
        (["protos/acme", "protos"], [], ["acme/a.proto", "acme/b.proto"]),
        (["protos", "top.proto"], [], ["acme/a.proto", "acme/b.proto", "top.proto"]),
        (["protos"], ["."], ["protos/acme/a.proto", "protos/acme/b.proto"]),
        (["protos/acme"], ["protos"], ["acme/a.proto", "acme/b.proto"]),
        (["more"], ["protos"], ["c.proto"]),
        (["acme/a.proto"], ["protos"], ["acme/a.proto"]),
        (["acme"], ["protos"], ["acme/a.proto", "acme/b.proto"]),
        (["protos/acme/a.proto"], [".", "protos"], ["acme/a.proto"]),
        (["./protos/../protos/acme/a.proto"], ["more/../protos/"], ["acme/a.proto"]),
        (["protos/**/*.proto"], ["protos"], ["acme/a.proto", "acme/b.proto"]),
        (["p*"], [], ["acme/a.proto", "acme/b.proto"]),
        (["protos/acme/[a].proto", "protos/acme/a.proto"], ["protos"], ["acme/a.proto"]),
    ],
)
def test_names(make: Make, given: list[str], roots: list[str], names: list[str]) -> None:
    """A folder is a proto path unless it is in one, and every file is named from the innermost of them."""
    make("protos/acme/a.proto", "protos/acme/b.proto", "protos/README.md", "more/c.proto", "top.proto")
    assert _names(*given, roots=tuple(roots)) == names


def test_what_others_have_installed_is_left_out(make: Make) -> None:
    """Hidden folders, environments and node_modules beside one's own protos are not one's own."""
    make("a.proto", ".git/b.proto", "env/pyvenv.cfg", "env/lib/c.proto", "web/node_modules/x/d.proto", "web/e.proto")
    assert _names(".") == ["a.proto", "web/e.proto"]
    assert _names("env/lib") == ["c.proto"]


def test_links(make: Make, tmp_path: Path) -> None:
    """A root and a file may be written by different ways to the same place."""
    make("protos/a.proto")
    (tmp_path / "link").symlink_to("protos")
    assert _names("protos/a.proto", roots=("link",)) == _names("link/a.proto", roots=("protos",)) == ["a.proto"]


def test_every_mistake_is_told(make: Make) -> None:
    """Each argument that leads nowhere has its line."""
    make("empty/README.md", "a.proto")
    with pytest.raises(CompileError) as caught:
        find_inputs(["b.proto", "empty", "x/*.proto", "a.proto"], [Path("nowhere"), Path()])
    assert str(caught.value).split("\n") == [
        "the proto path 'nowhere' is no folder",
        "'b.proto' is no file, neither here nor below a proto path",
        "'empty' has no .proto file below it",
        "'x/*.proto' matches no .proto file",
    ]


def test_a_file_outside(make: Make) -> None:
    """A file below none of the proto paths is refused with the option that would help."""
    make("protos/a.proto", "more/b.proto")
    with pytest.raises(CompileError, match=r"^more/b\.proto: is below no proto path \(protos\); add -I more$"):
        find_inputs(["more/b.proto"], [Path("protos")])


def test_a_hidden_file(make: Make) -> None:
    """Of two files that are imported by one name, the second would never be read."""
    make("one/a.proto", "two/a.proto")
    with pytest.raises(CompileError, match=r"^two/a\.proto: one/a\.proto hides it: both are imported as 'a\.proto'"):
        find_inputs(["one", "two"], [])


@pytest.mark.parametrize("folder", ["with blank", "a=b", "ünï", "@here", "-x", "it's"])
def test_names_of_folders(make: Make, folder: str) -> None:
    """What a folder is called makes no difference."""
    make(f"{folder}/a.proto")
    Path(folder, "a.proto").write_text('syntax = "proto3"; package a; message M {}', encoding="utf-8")
    assert "class M(" in compile_protos([folder], [])["a/__init__.py"]


@pytest.mark.skipif(os.pathsep != ":", reason="not applicable: a folder cannot be called so there")
def test_folder_with_the_path_separator_in_its_name(make: Make) -> None:
    """It is one folder, although protoc would take it for two."""
    make("a:b/a.proto")
    Path("a:b/a.proto").write_text('syntax = "proto3"; package a; message M {}', encoding="utf-8")
    assert "class M(" in compile_protos(["a:b"], [])["a/__init__.py"]
