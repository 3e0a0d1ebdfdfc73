"""Compile errors and their source locations."""

from __future__ import annotations

import re
from collections.abc import Callable
from importlib.metadata import PackageNotFoundError
from pathlib import Path

import pytest

from orbit_net.cli import main

Complain = Callable[..., list[str]]


@pytest.fixture
def complain(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Complain:
    """Run ``orbit-net gen`` in a folder with these protos, on the first of them, and return the lines of complaint."""
    monkeypatch.chdir(tmp_path)

    def run(*options: str, **protos: str) -> list[str]:
        for name, text in protos.items():
            path = Path(name.replace("__", "/")).with_suffix(".proto")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f'syntax = "proto3";\n{text}', encoding="utf-8")
        first = next(iter(protos)).replace("__", "/")
        assert main(["gen", "--out=out", *options, f"{first}.proto"]) == 1
        assert not Path("out").exists()
        return capsys.readouterr().err.splitlines()

    return run


def test_class_named_like_the_stub_module_is_reported_at_its_declaration(complain: Complain) -> None:
    [line] = complain("--module=Sub", a="package a;\nservice S {}\nmessage  sub {}")
    assert re.match(r"a.proto:4:10: .*module a.Sub .*class Sub", line)


def test_compile_errors_are_reported_once_in_source_order(complain: Complain) -> None:
    text = "message M {\n  Q q = 1;\n  map<string, R> r = 2;\n  int32 x = 1;\n  enum E { r = 0; }\n}"
    expected = ["3:3: Q ", "4:15: R ", "5:13: .*number 1 .* q", "6:12: M.r .*already"]
    for line, pattern in zip(complain(a=text), expected, strict=True):
        assert re.match(f"a.proto:{pattern}", line)


def test_missing_import_is_reported_without_follow_up_errors(complain: Complain) -> None:
    [line] = complain(a='import "b/c.proto";\nmessage M { b.C c = 1; map<int32, b.C> d = 2; }')
    assert re.match(r'a.proto:2:1: .*"b/c.proto".*proto path', line)


def test_missing_google_proto_suggests_installing_googleapis_common_protos(
    complain: Complain, monkeypatch: pytest.MonkeyPatch
) -> None:
    def missing(name: str) -> None:
        raise PackageNotFoundError(name)

    monkeypatch.setattr("orbit_net.compiler.frontend.common_protos.distribution", missing)
    [line] = complain(a='import "google/type/money.proto";')
    assert re.match(r"a.proto:2:1: .*google/type/money.proto.*googleapis-common-protos", line)


def test_import_found_under_another_root_suggests_the_include_option(complain: Complain) -> None:
    protos = {"protos__acme__a": 'import "acme/b.proto"; message M { B b = 1; }', "protos__acme__b": "message B {}"}
    [line] = complain(**protos)
    assert re.match(r"protos.acme.a.proto:2:1: .*acme/b.proto.*-I protos$", line)


def test_error_in_an_imported_file_is_reported_only_there(complain: Complain) -> None:
    protos = {"a": 'import "b.proto"; message M { B b = 1; }', "b": 'import "c.proto"; message B { C c = 1; }'}
    [line] = complain(**protos, c="message C { int32 = 1; }")
    assert re.match(r'c.proto:2:19: .*"="', line)


def test_import_cycle_is_reported_once(complain: Complain) -> None:
    [line] = complain(a='import "b.proto";', b='import "a.proto";')
    assert re.match(r"b.proto:2:1: .*a.proto -> b.proto -> a.proto", line)
