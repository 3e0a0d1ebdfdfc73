"""Seeded protos whose names collide in Python in every way that protoc accepts."""

import ast
import keyword
import os
import random
import re
import subprocess
import sys
import tarfile
import time
from pathlib import Path

import pytest
from google.protobuf import json_format

import orbit_net
from orbit_net.cli import main
from orbit_net.compiler import compile_protos, write
from orbit_net.compiler.frontend.tree import camel_case
from support.google_classes import Generated, compare, fill
from support.releases import COMMITS, LAST

pytestmark = pytest.mark.slow

WORDS = [
    *keyword.kwlist,
    *("int", "str", "list", "dict", "float", "bytes", "bool", "super", "type", "self", "cls", "object", "property"),
    *("load", "parse", "mro", "name", "value", "real", "to_bytes", "from_string", "missing", "init", "channel"),
    *("services", "services_sync", "message_pool", "datetime", "dataclass", "builtins", "pb", "betterproto2"),
    *("deprecation_warning", "stub", "status", "overload", "request", "options", "foo_bar", "v2", "_1", "_"),
]


def _spellings(word):
    pascal = word.title().replace("_", "")
    found = {word, word.lower(), word.upper(), pascal, f"{pascal}_", pascal * 2, f"{word}_{word}"}
    found |= {f"{word}_", f"{word}__", f"_{word}", f"_{word}_", f"__{word}", f"_{word}__"}
    return sorted(filter(str.isidentifier, found))


class Api:
    """Three files, all of whose names are spellings of three words."""

    def __init__(self, seed):
        self.chance = chance = random.Random(seed)
        words = [WORDS[-seed % len(WORDS)], chance.choice(WORDS), "x"]
        self.names = sorted({name for word in words for name in _spellings(word)})
        top, inner = chance.choice([words[0], *chance.sample(self.names, 1)]), chance.choice([*words, *self.names[:3]])
        scopes = {"": {top}, top: {inner}, f"{top}.{inner}": set()}
        self.files, self.messages, self.enums, self.routes = {}, [], [], set()
        for number in range(3):
            package = chance.choice(list(scopes))
            scope, prefix = scopes[package], f"{package}." if package else ""
            lines = ['syntax = "proto3";', f"package {package};" if package else ""]
            lines += [f'import "{name}";' for name in (*self.files, "google/protobuf/timestamp.proto")]
            lines += [self._message(scope, prefix, nested=2) for _ in range(3)]
            lines += [self._service(scope, prefix) for _ in range(2)]
            self.files[f"f{number}.proto"] = "\n".join(lines)

    def _name(self, scope, key=lambda name: name):
        """Take a free name, whose ``key`` is free too: protoc compares the JSON names of fields, for example."""
        free = [name for name in self.names if name not in scope and key(name) not in scope]
        name = self.chance.choice(free or [f"spare{len(scope)}"])
        scope |= {name, key(name)}
        return name

    def _message(self, scope, prefix, nested):
        name, inner = self._name(scope), set()
        self.messages.append(prefix + name)
        body = [self._message(inner, f"{prefix}{name}.", 0) for _ in range(nested)]
        body.append(self._enum(inner, f"{prefix}{name}."))
        for number in range(1, 7):
            declared = [f".{self.chance.choice(each)}" for each in (self.messages, self.enums)]
            kind = self.chance.choice(["int32", "string", "bytes", "bool", ".google.protobuf.Timestamp", *declared * 2])
            field = f"{kind} {self._name(inner, lambda name: ('json', camel_case(name)))} = {number};"
            body.append(self.chance.choice([field, f"repeated {field}", f"oneof choice{number} {{ {field} }}"]))
        return f"message {name} {{ {' '.join(body)} }}"

    def _enum(self, scope, prefix):
        name = self._name(scope)
        self.enums.append(prefix + name)
        # Values that differ only in case, underscores or the name of the enum must be aliases.
        values = " ".join(f"{self._name(scope)} = 1;" for _ in range(4))
        return f"enum {name} {{ option allow_alias = true; ZERO = 0; {values} }}"

    def _service(self, scope, prefix):
        name, inner, body = self._name(scope), set(), []
        for _ in range(6):
            rpc = self._name(inner)
            self.routes.add(f"/{prefix}{name}/{rpc}")
            types = (self.chance.choice([".", "stream ."]) + self.chance.choice(self.messages) for _ in range(2))
            body.append("rpc {}({}) returns ({});".format(rpc, *types))
        return f"service {name} {{ {' '.join(body)} }}"


@pytest.mark.parametrize("seed", range(40))
def test_adversarial_names_generate_import_and_agree_with_google_protobuf(seed, tmp_path):
    api = Api(seed)
    generated = Generated(api.files, tmp_path, "adversarial")
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", "-I.", "-oset", "f2.proto"], cwd=tmp_path, check=True)
    files = compile_protos(reversed(api.files), [tmp_path])
    assert write(files, tmp_path / "adversarial") == []
    try:
        paths = [path.removesuffix("__init__.py").removesuffix(".py") for path in files if path.endswith(".py")]
        modules = [generated.module(path.replace("/", ".")) for path in paths]
        exported = [getattr(module, name) for module in modules for name in getattr(module, "__all__", ())]
        assert {route for cls in exported if hasattr(cls, "__mapping__") for route in cls().__mapping__()} == api.routes
        classes = {getattr(cls, "__proto_name__", ""): cls for cls in exported}
        assert all(len(classes[name].__members__) == 5 for name in api.enums)
        for name in api.messages:
            theirs = fill(generated.theirs(name)(), api.chance)
            ours = compare(theirs, classes[name])
            assert classes[name].from_json(json_format.MessageToJson(theirs)) == ours
            assert json_format.Parse(ours.to_json(), type(theirs)()) == theirs
            assert ours.to_dict().keys() == json_format.MessageToDict(theirs).keys()
    finally:
        generated.forget()


@pytest.mark.release
def test_code_for_adversarial_names_passes_strict_mypy(tmp_path):
    for seed in (1, 9, 14, 22, 23, 26, 39):
        Generated(Api(seed).files, tmp_path, f"sample{seed}")
    source = Path(orbit_net.__file__).parents[1]
    environment = {**os.environ, "MYPYPATH": "" if source.name == "site-packages" else str(source)}
    command = [sys.executable, "-m", "mypy", "--strict", "--config-file=", "."]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def _public_names(text):
    classes = [node for node in ast.parse(text).body if isinstance(node, ast.ClassDef)]
    members = (
        (cls.name, re.match(r"(?:async |def )*(\w*)", ast.unparse(one))[1]) for cls in classes for one in cls.body
    )
    return {(cls, name) for cls, name in members if name[:1].isalpha()} | {cls.name for cls in classes}


def test_regenerating_the_protos_of_the_last_release_changes_no_name(tmp_path):
    with tarfile.open(Path(__file__).parents[2] / "releases" / f"generated-{COMMITS[LAST]}.tar.gz") as archive:
        archive.extractall(tmp_path, filter="data")
    out = tmp_path / "generated"
    before = {path: _public_names(path.read_text("utf-8")) for path in (out / "shop").rglob("*.py")}
    assert ("Item", "count") in before[out / "shop/v1/__init__.py"]
    assert main(["gen", f"--out={out}", f"-I{tmp_path}", "shop.proto"]) == 0
    for path, names in before.items():
        assert names <= _public_names(path.read_text("utf-8"))


@pytest.mark.timed
def test_2000_colliding_messages_generate_in_3_seconds_of_cpu(tmp_path):
    fields = "int32 id = 1; string from = 2; repeated bytes data = 3;"
    pairs = (f"message M{n} {{ message Part {{ {fields} }} }} message M{n}Part {{ {fields} }}" for n in range(667))
    (tmp_path / "a.proto").write_text('syntax = "proto3"; package a;' + "\n".join(pairs))
    for _ in ("an empty folder", "a folder with output"):
        start = time.process_time()
        assert main(["gen", f"--out={tmp_path / 'out'}", str(tmp_path)]) == 0
        assert time.process_time() - start < 3
