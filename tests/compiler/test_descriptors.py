"""The file descriptors embedded beside generated stubs."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

import pytest
from google.protobuf.descriptor_pb2 import FieldOptions, FileDescriptorProto, FileDescriptorSet

from orbit_net.compiler import compile_protos
from orbit_net.compiler.emitters.dependencies import closure
from orbit_net.compiler.frontend.descriptors import read_descriptor


def _by_protoc(files: list[str], directory: Path, out: Path) -> list[FileDescriptorProto]:
    """Return what protoc describes, without comments."""
    from grpc_tools import protoc

    wellknown = Path(protoc.__file__).parent / "_proto"
    paths = [f"--proto_path={directory}", f"--proto_path={wellknown}"]
    assert protoc.main(["protoc", *paths, "--include_imports", f"--descriptor_set_out={out}", *files]) == 0
    return list(FileDescriptorSet.FromString(out.read_bytes()).file)


def _files(text: str) -> list[bytes]:
    module: dict[str, list[bytes]] = {}
    exec(text, module)
    return module["FILES"]


@pytest.mark.slow
def test_embedded_descriptors_match_protoc_and_include_all_imports_in_order(
    load: Callable[[str], ModuleType], protos: Path, tmp_path: Path
) -> None:
    names = ["acme/shop/v1/odd.proto", "acme/shop/v1/shop.proto"]
    described = load("acme.shop.v1.services").ShopBase().__descriptors__()
    expected = _by_protoc([str(protos / name) for name in names], protos, tmp_path / "set")
    parsed = {file.name: file for file in map(FileDescriptorProto.FromString, described)}
    assert parsed == {file.name: file for file in expected}
    assert set(described) == {file.SerializeToString() for file in expected}
    for number, data in enumerate(described):
        assert set(FileDescriptorProto.FromString(data).dependency) <= set(list(parsed)[:number])


def test_services_of_one_package_share_their_descriptors(load: Callable[[str], ModuleType]) -> None:
    services = load("acme.shop.v1.services")
    assert services.IdleBase().__descriptors__() is services.ShopBase().__descriptors__()


@pytest.mark.slow
def test_embedded_descriptors_keep_explicit_defaults_and_custom_options(tmp_path: Path) -> None:
    (tmp_path / "a.proto").write_text(
        """syntax = "proto3";
        package a;
        import "google/protobuf/descriptor.proto";
        extend google.protobuf.FieldOptions { string unit = 50001; }
        message M { repeated int32 numbers = 1 [packed = false, (unit) = "\\"\\\\\\n\\000\\0071é"]; }
        service S { rpc Do(M) returns (M); }
        """,
        encoding="utf-8",
    )
    text = compile_protos([str(tmp_path / "a.proto")], [tmp_path])["a/services_descriptors.py"]
    expected = _by_protoc([str(tmp_path / "a.proto")], tmp_path, tmp_path / "set")
    assert _files(text)[-1] == expected[-1].SerializeToString()
    options: FieldOptions = expected[-1].message_type[0].field[0].options
    assert options.HasField("packed")
    assert max(map(len, text.splitlines())) <= 120
    assert text.isascii()


@pytest.mark.slow
def test_importing_and_serving_stubs_does_not_load_descriptors() -> None:
    script = (
        "import sys\nfrom orbit_net.proto.orbit.shared.services import HealthServiceBase\n"
        "from orbit_net.server import Server\nServer([HealthServiceBase()])\n"
        "print([name for name in sys.modules if name.endswith('_descriptors')])"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("[]\n", "")


def _names(*names, files):
    descriptors = [FileDescriptorProto(name=n, dependency=d).SerializeToString() for n, d in files.items()]
    return [file.name for file in closure(names, list(map(read_descriptor, descriptors)))]


FILES = {"base.proto": [], "left.proto": ["base.proto"], "right.proto": ["base.proto"], "top.proto": ["left.proto"]}


def test_embedded_descriptors_list_each_proto_file_after_its_imports():
    """Imports of imports are there, once, in protoc's order; what nobody imports is not."""
    assert _names("top.proto", files=FILES) == ["base.proto", "left.proto", "top.proto"]


def test_shared_import_appears_once_in_the_dependency_closure():
    assert _names("right.proto", "left.proto", files=FILES) == ["base.proto", "left.proto", "right.proto"]


def test_embedded_descriptors_omit_an_import_missing_from_the_protoc_request():
    """A request to a plugin may leave out what it does not ask for."""
    assert _names("a.proto", files={"a.proto": ["missing.proto"]}) == ["a.proto"]
