"""Resolution of input files, folders and patterns to import names."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from orbit_net.compiler import CompileError, compile_protos
from orbit_net.compiler.sources.inputs import find_inputs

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
def test_input_files_are_named_relative_to_the_innermost_proto_path(
    make: Make, given: list[str], roots: list[str], names: list[str]
) -> None:
    make("protos/acme/a.proto", "protos/acme/b.proto", "protos/README.md", "more/c.proto", "top.proto")
    assert _names(*given, roots=tuple(roots)) == names


def test_proto_search_skips_hidden_folders_virtualenvs_and_node_modules(make: Make) -> None:
    make("a.proto", ".git/b.proto", "env/pyvenv.cfg", "env/lib/c.proto", "web/node_modules/x/d.proto", "web/e.proto")
    assert _names(".") == ["a.proto", "web/e.proto"]
    assert _names("env/lib") == ["c.proto"]


@pytest.mark.wine_gap("symbolic links")
def test_proto_path_and_input_may_differ_by_a_symlink(make: Make, tmp_path: Path) -> None:
    make("protos/a.proto")
    (tmp_path / "link").symlink_to("protos")
    assert _names("protos/a.proto", roots=("link",)) == _names("link/a.proto", roots=("protos",)) == ["a.proto"]


def test_each_input_that_matches_no_proto_gets_its_own_error_line(make: Make) -> None:
    make("empty/README.md", "a.proto")
    with pytest.raises(CompileError) as caught:
        find_inputs(["b.proto", "empty", "x/*.proto", "a.proto"], [Path("nowhere"), Path()])
    for line, given in zip(str(caught.value).split("\n"), ["nowhere", "b.proto", "empty", "x/*.proto"], strict=True):
        assert repr(given) in line


def test_file_outside_the_proto_paths_is_rejected_with_an_include_hint(make: Make) -> None:
    make("protos/a.proto", "more/b.proto")
    with pytest.raises(CompileError, match=r"^more.b\.proto: .*-I more$"):
        find_inputs(["more/b.proto"], [Path("protos")])


def test_two_protos_with_the_same_import_name_are_rejected(make: Make) -> None:
    make("one/a.proto", "two/a.proto")
    with pytest.raises(CompileError, match=r"^two.a\.proto: one.a\.proto .*'a\.proto'"):
        find_inputs(["one", "two"], [])


@pytest.mark.parametrize("folder", ["with blank", "a=b", "ünï", "@here", "-x", "it's"])
def test_protos_compile_from_a_folder_with_special_characters(make: Make, folder: str) -> None:
    make(f"{folder}/a.proto")
    Path(folder, "a.proto").write_text('syntax = "proto3"; package a; message M {}', encoding="utf-8")
    assert "class M(" in compile_protos([folder], [])["a/__init__.py"]


@pytest.mark.skipif(os.pathsep != ":", reason="not applicable: a folder cannot be called so there")
def test_protos_compile_from_a_folder_with_a_colon_in_its_name(make: Make) -> None:
    """It is one folder, although protoc would take it for two."""
    make("a:b/a.proto")
    Path("a:b/a.proto").write_text('syntax = "proto3"; package a; message M {}', encoding="utf-8")
    assert "class M(" in compile_protos(["a:b"], [])["a/__init__.py"]
