"""Every mistake in a proto is one line that says where it is."""

from __future__ import annotations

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


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("package a.class;", "2:1: Python cannot import a package called a.class"),
        ("package a;\nmessage M {}\nmessage  None {}", "4:10: a.None cannot become a Python class called 'None'"),
        ("message M {\n  message Be {}\n}\nmessage MBe {}", "5:9: M.Be and MBe both become the Python class MBe"),
        ("message M {\n  int32 Load = 1;\n  int32 load_ = 2;\n}", "4:9: M: the fields Load and load_ both"),
        ("enum E {\n  X = 0;\n  mro = 1;\n}", "4:3: E.mro: Python's enums cannot have a value called mro"),
        ("message M {}\nservice _1 { }", "3:9: the service _1 has no name that Python can have"),
        (
            "message M {}\nservice S {\n  rpc Do(M) returns (M);\n  rpc do(M) returns (M);\n}",
            "5:7: the rpcs Do and do of S would both be called do in Python",
        ),
        ("message M {}\nservice Svc {}\nservice svc {}", "4:9: the services Svc and svc of package (none) would both"),
    ],
)
def test_our_own(complain: Complain, text: str, complaint: str) -> None:
    """What Python cannot have is refused where it is declared."""
    [line] = complain(a=text)
    assert line.startswith(f"a.proto:{complaint}")


def test_class_named_like_a_submodule(complain: Complain) -> None:
    """A class that the import of a module would replace is refused where it is declared."""
    assert complain(a='package a;\nimport "b.proto";\nmessage  sub {}', b="package a.Sub;") == [
        "a.proto:4:10: the module a.Sub would replace the class Sub; rename one"
    ]


def test_errors_in_the_order_of_the_file(complain: Complain) -> None:
    """Each is reported once."""
    text = "message M {\n  Q q = 1;\n  map<string, R> r = 2;\n  int32 x = 1;\n  enum E { r = 0; }\n}"
    assert complain(a=text) == [
        "a.proto:3:3: Q is not defined",
        "a.proto:4:15: R is not defined",
        "a.proto:5:13: the number 1 is already that of the field q",
        "a.proto:6:12: M.r is already defined: the values of an enum are in the scope around it",
    ]


def test_a_missing_import(complain: Complain) -> None:
    """It is one line, where it is imported; what is unknown for want of it is not told as well."""
    complaint = 'a.proto:2:1: the import "b/c.proto" is below no proto path (.)'
    assert complain(a='import "b/c.proto";\nmessage M { b.C c = 1; map<int32, b.C> d = 2; }') == [complaint]


def test_without_the_protos_of_google(complain: Complain, monkeypatch: pytest.MonkeyPatch) -> None:
    """Where they are not installed, the line says what has them."""

    def missing(name: str) -> None:
        raise PackageNotFoundError(name)

    monkeypatch.setattr("orbit_net.compiler.common_protos.distribution", missing)
    complaint = 'the import "google/type/money.proto" is below no proto path (.); install googleapis-common-protos'
    assert complain(a='import "google/type/money.proto";') == [f"a.proto:2:1: {complaint}"]


def test_an_import_from_another_root(complain: Complain) -> None:
    """If the file is there, the option is told with which it is found."""
    protos = {"protos__acme__a": 'import "acme/b.proto"; message M { B b = 1; }', "protos__acme__b": "message B {}"}
    complaint = 'protos/acme/a.proto:2:1: the import "acme/b.proto" is below no proto path (.); add -I protos'
    assert complain(**protos) == [complaint]


def test_a_mistake_in_an_import(complain: Complain) -> None:
    """It is told where it is, and not where it is imported, nor of what is imported from there."""
    protos = {"a": 'import "b.proto"; message M { B b = 1; }', "b": 'import "c.proto"; message B { C c = 1; }'}
    assert complain(**protos, c="message C { int32 = 1; }") == [
        'c.proto:2:19: expected the name of the field, found "="'
    ]


def test_a_circle_of_imports(complain: Complain) -> None:
    """It is told once."""
    [line] = complain(a='import "b.proto";', b='import "a.proto";')
    assert line.startswith("b.proto:2:1: the imports form a cycle: a.proto -> b.proto -> a.proto")
