"""protoc, in this process, as the peer of our own ``.proto`` compiler."""

import tempfile
from importlib.metadata import distribution
from pathlib import Path

from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet
from grpc_tools import protoc

from orbit_net.compiler import CompileError
from orbit_net.compiler.frontend import read_protos
from orbit_net.compiler.sources.inputs import Inputs

INCLUDE = Path(distribution("grpcio-tools").locate_file("grpc_tools/_proto"))


def by_protoc(name, *roots):
    """Return the descriptor that protoc writes, or None if it rejects the file."""
    with tempfile.TemporaryDirectory() as folder:
        output = Path(folder, "set")
        paths = [f"-I{root}" for root in (*roots, INCLUDE)]
        if protoc.main(["protoc", *paths, "--include_source_info", f"-o{output}", name]):
            return None
        return FileDescriptorSet.FromString(output.read_bytes()).file[0]


def by_us(name, *roots):
    """Return the descriptor that we write, or the error."""
    try:
        return FileDescriptorProto.FromString(read_protos(Inputs((name,), roots))[-1])
    except CompileError as error:
        return error


def assert_same(ours, theirs):
    """Compare two descriptors byte by byte, and each of our locations by its lines and comments."""
    assert not isinstance(ours, CompileError), ours
    assert theirs is not None
    located, expected = _locations(ours), _locations(theirs)
    assert str(ours) == str(theirs)
    assert ours.SerializeToString() == theirs.SerializeToString()
    assert located == {path: expected.get(path) for path in located}


def _locations(file):
    found = {
        tuple(one.path): (
            one.span[0],
            one.span[2] if len(one.span) == 4 else one.span[0],
            *(one.leading_comments, one.trailing_comments, list(one.leading_detached_comments)),
        )
        for one in file.source_code_info.location
    }
    file.ClearField("source_code_info")
    return found
