"""Launcher of ``library_server.py``, which serves ``library.v1.Library`` with grpcio or grpclib."""

from __future__ import annotations

import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

from orbit_net.compiler.frontend import read_protos
from orbit_net.compiler.sources.inputs import Inputs

__all__ = ["LIBRARY_PROTO", "library", "write_protoset"]

_HERE = Path(__file__).parent
LIBRARY_PROTO = _HERE / "library.proto"


def write_protoset(path, peer):
    """Write the descriptors of library.proto and health.proto, with comments; return the path.

    For grpcio protoc compiles them, and for grpclib our compiler.
    """
    files, folders = ("library.proto", "grpc/health/v1/health.proto"), (_HERE, _HERE.parents[1] / "protos")
    if peer == "grpcio":
        options = ["--include_imports", "--include_source_info", f"--descriptor_set_out={path}"]
        options += [f"-I{folder}" for folder in folders]
        subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *options, *files], check=True)
    else:
        compiled = map(FileDescriptorProto.FromString, read_protos(Inputs(files, folders)))
        path.write_bytes(FileDescriptorSet(file=compiled).SerializeToString())
    return path


@contextmanager
def library(protoset, *options):
    """Yield the target of the server; ``options`` are those of the program."""
    command = [sys.executable, _HERE / "library_server.py", protoset, *options]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        port = process.stdout.readline().strip()
        assert port, "the server did not start"
        yield f"localhost:{port}"
        process.stdin.close()
