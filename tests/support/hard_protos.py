"""Protos with all that is hard for a generator, by chance: names, nesting, packages, presence, packing, editions."""

from __future__ import annotations

import keyword
import random
from dataclasses import dataclass, field

from orbit_net.compiler.naming.casing import pascal_case
from orbit_net.compiler.naming.reserved_names import FIELDS, METHODS

__all__ = ["Corpus", "corpus"]

_HEADS = {"proto2": 'syntax = "proto2";', "proto3": 'syntax = "proto3";', "2023": 'edition = "2023";'}
_PACKAGES = ["", "deep", "deep.a", "deep.a.b.c", "deep.a.b.c.d.e.f", "deep.x.y", "other", "typing.v1", "solo.datetime"]
_CLASSES = [
    *("Message", "Stub", "Service", "Status", "Handler", "Any", "Enum", "List", "Dict", "Int", "Type", "Exception"),
    *("Foo", "Bar", "Baz", "HTTPServer2", "_private", "lower_case", "datetime", "builtins", "Optional", "Timestamp"),
]
_WORDS = sorted(
    {*keyword.kwlist, *keyword.softkwlist, *FIELDS, *("int", "str", "list", "dict", "bytes", "float", "bool", "object")}
    | {
        "self",
        "cls",
        "data",
        "value",
        "message",
        "parts",
        "end",
        "datetime",
        "builtins",
        "typing",
        "dataclass",
        "fooBar",
    }
    | {"HTTPServer2", "a1b2", "_x", "__y", "z_", "name", "timeout", "metadata", "default_message_pool", "x" * 60}
)
_RPCS = sorted({*METHODS, *keyword.kwlist, "Retry", "GetHTTPStatus2", "print", "super", "request", "Deadline"})
_VALUES = [
    "None",
    "True",
    "name",
    "value",
    "real",
    "class",
    "lambda",
    "to_bytes",
    "names",
    "_1",
    "from_string",
    "UPPER",
]
_SCALARS = [
    *("double", "float", "int32", "int64", "uint32", "uint64", "sint32", "sint64", "fixed32", "fixed64"),
    *("sfixed32", "sfixed64", "bool", "string", "bytes"),
]
_KEYS = [kind for kind in _SCALARS if kind not in ("double", "float", "bytes")]
_KNOWN = ["Timestamp", "Duration", "StringValue", "Int64Value", "BoolValue", "Empty", "Struct", "Any"]


def _plain(name: str) -> str:
    return name.replace("_", "").lower()


@dataclass
class Corpus:
    """The files, from path to text, and what is declared."""

    files: dict[str, str] = field(default_factory=dict)
    messages: list[tuple[str, str]] = field(default_factory=list)  # package, path in it
    scopes: dict[str, set[str]] = field(default_factory=dict)  # of the packages: what is declared in them
    packages_with_services: dict[str, int] = field(default_factory=dict)  # with the number of their rpcs


def corpus(seed: int) -> Corpus:
    """Return files that import each other."""
    chance = random.Random(seed)
    made = Corpus()
    classes: set[tuple[str, str]] = set()
    for number in range(3):
        package = chance.choice(_PACKAGES)
        _File(chance, made, classes, f"f{number}.proto", package).write()
    return made


class _File:
    def __init__(
        self, chance: random.Random, made: Corpus, classes: set[tuple[str, str]], name: str, package: str
    ) -> None:
        self.chance, self.made, self.classes, self.name, self.package = chance, made, classes, name, package
        self.syntax = chance.choice(list(_HEADS))
        self.enums: list[str] = []
        self.own: list[str] = []

    def write(self) -> None:
        before = list(self.made.files)
        self.others = [_full(*message) for message in self.made.messages]
        scope = self.made.scopes.setdefault(self.package, {part for name in _PACKAGES for part in name.split(".")})
        body = [self._enum(scope, ""), *(self._message(scope, "", 2) for _ in range(self.chance.randint(2, 3)))]
        body += self._services(scope)
        imports = [*before, *(f"google/protobuf/{name}.proto" for name in ("timestamp", "duration", "wrappers"))]
        imports += [f"google/protobuf/{name}.proto" for name in ("empty", "struct", "any")]
        head = [_HEADS[self.syntax], f"package {self.package};" if self.package else ""]
        self.made.files[self.name] = "\n".join([*head, *(f'import "{name}";' for name in imports), *body, ""])

    def _class(self, scope: set[str], prefix: str) -> str | None:
        """Take a name that is free here, and whose Python class is free in the package."""
        for name in self.chance.sample(_CLASSES, len(_CLASSES)):
            key = (self.package, pascal_case(prefix + name))
            if _plain(name) not in scope and key not in self.classes:
                scope.add(_plain(name))
                self.classes.add(key)
                return name
        return None

    def _word(self, scope: set[str]) -> str:
        name = next(name for name in self.chance.sample(_WORDS, len(_WORDS)) if _plain(name) not in scope | {""})
        scope.add(_plain(name))
        return name

    def _enum(self, scope: set[str], prefix: str) -> str:
        name = self._class(scope, prefix)
        if name is None:
            return ""
        free = [value for value in _VALUES if _plain(value) not in scope]
        values = self.chance.sample(free, min(len(free), 4))
        if self.chance.random() < 0.5:
            values = [f"{name.upper()}_{value}" for value in values]
            values = [value for value in values if _plain(value) not in scope]
        scope.update(map(_plain, values))
        self.enums.append(_full(self.package, prefix + name))
        numbers = [0, 1, -1, 2**31 - 1, 5]
        entries = " ".join(f"{value} = {number};" for value, number in zip(values, numbers, strict=False))
        return f"enum {name} {{ {entries} }}"

    def _message(self, scope: set[str], prefix: str, depth: int) -> str:
        name = self._class(scope, prefix)
        if name is None:
            return ""
        path = prefix + name
        inner: set[str] = {_plain(name)}
        body = [self._message(inner, f"{path}.", depth - 1) for _ in range(self.chance.randint(0, 2)) if depth]
        body.append(self._enum(inner, f"{path}."))
        self.made.messages.append((self.package, path))
        self.own.append(_full(self.package, path))
        numbers = self.chance.sample([*range(1, 40), 2047, 2048, 536_870_911], 14)
        body += [self._field(inner, numbers.pop()) for _ in range(self.chance.randint(2, 9))]
        members = " ".join(f"{self._type()} {self._word(inner)} = {numbers.pop()};" for _ in range(3))
        body.append(f"oneof {self._word(inner)} {{ {members} }}")
        return f"message {name} {{\n{chr(10).join(filter(None, body))}\n}}"

    def _type(self) -> str:
        kinds = [*_SCALARS, *self.enums, *self.own, *self.others, *(f".google.protobuf.{name}" for name in _KNOWN)]
        return self.chance.choice(kinds)

    def _field(self, scope: set[str], number: int) -> str:
        kind, name, shape = self._type(), self._word(scope), self.chance.random()
        if shape < 0.25:
            return f"map<{self.chance.choice(_KEYS)}, {kind}> {name} = {number};"
        packable = kind in self.enums or kind in _SCALARS[:-2]
        if shape < 0.5:
            packed = {"2023": "features.repeated_field_encoding = EXPANDED"}.get(
                self.syntax, f"packed = {'true' if self.syntax == 'proto2' else 'false'}"
            )
            options = f" [{packed}]" if packable and self.chance.random() < 0.5 else ""
            return f"repeated {kind} {name} = {number}{options};"
        if self.syntax == "proto2":
            default = " [default = 1]" if kind in _SCALARS[:12] and self.chance.random() < 0.5 else ""
            return f"optional {kind} {name} = {number}{default};"
        if self.syntax == "2023":
            implicit = kind in _SCALARS and self.chance.random() < 0.5
            return f"{kind} {name} = {number}{' [features.field_presence = IMPLICIT]' if implicit else ''};"
        return f"{'optional ' if self.chance.random() < 0.5 else ''}{kind} {name} = {number};"

    def _services(self, scope: set[str]) -> list[str]:
        name = f"Service{self.name.removesuffix('.proto')}"
        scope.add(_plain(name))
        taken: set[str] = set()
        rpcs = []
        for rpc in self.chance.sample(_RPCS, 8):
            if _plain(rpc) not in taken | {""}:
                taken.add(_plain(rpc))
                given, found = (self.chance.choice(["", "stream "]) + self.chance.choice(self.own) for _ in range(2))
                rpcs.append(f"  rpc {rpc}({given}) returns ({found});")
        count = self.made.packages_with_services.get(self.package, 0)
        self.made.packages_with_services[self.package] = count + len(rpcs)
        return [f"service {name} {{", *rpcs, "}"]


def _full(package: str, path: str) -> str:
    return f".{package}.{path}" if package else f".{path}"
