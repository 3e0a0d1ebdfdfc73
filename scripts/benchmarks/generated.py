"""The protos of the benchmark, compiled with our compiler and with protoc."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

_HERE = Path(__file__).resolve().parent
_PROTOS = _HERE.parents[1] / "protos"
_ORBIT = ("shared", "transactions", "consensus")
_ETCD = ("etcdserverpb/rpc.proto", "authpb/auth.proto", "mvccpb/kv.proto")
_TYPES = ("string", "int64", "bool", "double")


def _large_api() -> str:
    """Return 2,000 messages of eight fields, and 400 enums."""
    enums = [
        f"enum Kind{n} {{ KIND{n}_UNSPECIFIED = 0; KIND{n}_ONE = 1; KIND{n}_TWO = 2; }}" for n in range(0, 2_000, 5)
    ]
    messages = [
        f"// Message {n}.\nmessage M{n} {{ string name = 1; int64 size = 2; repeated string tags = 3; "
        f"map<string, string> labels = 4; Kind{n - n % 5} kind = 5; optional bool done = 6; "
        f"oneof value {{ string text = 7; M{n - n % 5} child = 8; }} }}"
        for n in range(2_000)
    ]
    return "\n".join(enums + messages)


def generate(folder: Path, *, large: bool) -> None:
    """Write the packages ``ours`` and ``arrays``, and the ``_pb2`` modules. A failure shows in the peers."""
    wide = " ".join(f"{_TYPES[n % 4]} field_{n} = {n};" for n in range(1, 201))
    for name, text in {"wide": f"message Wide {{ {wide} }}", **({"large": _large_api()} if large else {})}.items():
        (folder / f"{name}.proto").write_text(f'syntax = "proto3"; package {name};\n{text}', "utf-8")
    for name in ("shop.proto", "isolation/store.proto", "whole/bank.proto"):
        shutil.copy(_HERE / name, folder)
    protos = [str(path) for path in folder.glob("*.proto")]
    orbit = [str(path) for name in _ORBIT for path in (_PROTOS / "orbit" / name).glob("*.proto")]
    protoc = ["grpc_tools.protoc", f"--python_out={folder}", f"--grpc_python_out={folder}"]
    for command in (
        ["orbit_net.cli", "gen", f"--out={folder}/ours", *protos],
        ["orbit_net.cli", "gen", f"--out={folder}/arrays", "--arrays=shop.Vector.values", f"{folder}/shop.proto"],
        [*protoc, *protos],
        [*protoc, f"-I{_PROTOS}", *orbit, *_ETCD],
    ):
        arguments = [sys.executable, "-m", *command, f"-I{folder}"]
        subprocess.run(arguments, cwd=_HERE.parents[1], stdout=subprocess.DEVNULL, check=False)
