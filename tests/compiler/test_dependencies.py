"""Which files a module of descriptors needs."""

from google.protobuf.descriptor_pb2 import FileDescriptorProto

from orbit_net.compiler.dependencies import closure
from orbit_net.compiler.frontend.descriptors import read_descriptors


def _names(*names, files):
    descriptors = [FileDescriptorProto(name=n, dependency=d).SerializeToString() for n, d in files.items()]
    return [file.name for file in closure(names, read_descriptors(descriptors))]


FILES = {"base.proto": [], "left.proto": ["base.proto"], "right.proto": ["base.proto"], "top.proto": ["left.proto"]}


def test_a_file_comes_after_all_that_it_imports():
    """Imports of imports are there, once, in protoc's order; what nobody imports is not."""
    assert _names("top.proto", files=FILES) == ["base.proto", "left.proto", "top.proto"]


def test_what_two_files_import_is_there_once():
    """A file that is reached on two ways is one file."""
    assert _names("right.proto", "left.proto", files=FILES) == ["base.proto", "left.proto", "right.proto"]


def test_an_import_that_protoc_did_not_name_is_left_out():
    """A request to a plugin may leave out what it does not ask for."""
    assert _names("a.proto", files={"a.proto": ["missing.proto"]}) == ["a.proto"]
