"""The protoc plugin."""

from __future__ import annotations

import re
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
from google.protobuf.compiler.plugin_pb2 import CodeGeneratorRequest, CodeGeneratorResponse
from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    FileDescriptorProto,
    MethodDescriptorProto,
    ServiceDescriptorProto,
)

from orbit_net.compiler import generate
from orbit_net.compiler.frontend import read_protos
from orbit_net.compiler.sources.inputs import find_inputs

PLUGIN = Path(sysconfig.get_path("scripts"), "protoc-gen-orbit_net")


def _protoc(protos: Path, out: Path, *options: str) -> subprocess.CompletedProcess[str]:
    files = sorted(str(path) for path in protos.rglob("*.proto"))
    command = [
        *(sys.executable, "-m", "grpc_tools.protoc", f"--proto_path={protos}"),
        *(f"--plugin=protoc-gen-orbit_net={PLUGIN}", f"--orbit_net_out={out}", *options, *files),
    ]
    return subprocess.run(command, capture_output=True, encoding="utf-8", check=False)


@pytest.mark.release
def test_plugin_under_protoc_writes_the_same_stubs_as_gen(
    protos: Path, tmp_path: Path, generated: dict[str, str]
) -> None:
    done = _protoc(protos, tmp_path, "--orbit_net_opt=module=stubs")
    assert (done.returncode, done.stderr) == (0, "")
    names = ["acme/shop/v1/stubs.py", "acme/shop/v1/stubs_descriptors.py", "acme/shop/v1/stubs_sync.py"]
    assert sorted(path.relative_to(tmp_path).as_posix() for path in tmp_path.rglob("*.py")) == names
    stubs, descriptors, sync = ((tmp_path / name).read_text("utf-8") for name in names)
    assert stubs.replace("stubs_descriptors", "services_descriptors") == generated["acme/shop/v1/services.py"]
    assert descriptors == generated["acme/shop/v1/services_descriptors.py"]
    assert sync == generated["acme/shop/v1/services_sync.py"]


@pytest.mark.release
def test_plugin_with_the_messages_option_writes_the_same_files_as_gen(
    protos: Path, tmp_path: Path, generated: dict[str, str]
) -> None:
    done = _protoc(protos, tmp_path, f"--orbit_net_opt=messages,out={tmp_path}")
    assert (done.returncode, done.stderr) == (0, "")
    written = {
        path.relative_to(tmp_path).as_posix(): path.read_text("utf-8") for path in tmp_path.rglob("*") if path.is_file()
    }
    assert written == generated
    text = 'edition = "2023"; package a;\n// caf\xe9\nmessage M { int32 x = 1; }'
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "a.proto").write_text(text, encoding="latin-1")
    done = _protoc(tmp_path / "in", tmp_path, f"--orbit_net_opt=messages,on_path,out={tmp_path}")
    assert (done.returncode, done.stderr) == (0, "")
    assert "from message_pool import" in (tmp_path / "a" / "__init__.py").read_text("utf-8")


@pytest.mark.release
def test_protoc_shows_errors_of_the_plugin(protos: Path, tmp_path: Path) -> None:
    """An unknown option ends in one line by protoc, not in a traceback."""
    done = _protoc(protos, tmp_path, "--orbit_net_opt=modul=stubs")
    assert done.returncode == 1
    assert re.fullmatch(r"--orbit_net_out: orbit_net: .*'modul=stubs'.*\n", done.stderr)


@pytest.mark.release
def test_plugin_exits_1_with_one_line_on_input_that_is_not_a_request() -> None:
    done = subprocess.run([PLUGIN], input=b"\n", capture_output=True, check=False)
    assert done.returncode == 1
    assert done.stdout == b""
    assert done.stderr.startswith(b"protoc-gen-orbit_net: standard input is not a request of protoc: ")
    assert done.stderr.count(b"\n") == 1


def _file(*messages: str, package: str = "a", **rpcs: str) -> FileDescriptorProto:
    """A file with messages, and a service whose rpcs take and give a message."""
    methods = [
        MethodDescriptorProto(name=name, input_type=message, output_type=message) for name, message in rpcs.items()
    ]
    return FileDescriptorProto(
        name=f"{package}.proto",
        syntax="proto3",
        package=package,
        message_type=[DescriptorProto(name=name) for name in messages],
        service=[ServiceDescriptorProto(name="Svc", method=methods)] if methods else [],
    )


def _generate(*files: FileDescriptorProto, parameter: str = "") -> CodeGeneratorResponse:
    return generate(
        CodeGeneratorRequest(
            file_to_generate=[file.name for file in files], parameter=parameter, proto_file=list(files)
        )
    )


@pytest.mark.parametrize(
    ("parameter", "error"),
    [
        ("speed=high", "unknown.*'speed=high'"),
        ("module", "module='' .*import"),
        ("module=", "module='' .*import"),
        ("module=my-stubs", "module='my-stubs' .*import"),
        ("module=class", "module='class' .*import"),
        ("module=__init__", "module='__init__' .*overwrite"),
        ("module=a,module=b", "'module'.*twice"),
    ],
)
def test_invalid_plugin_parameter_is_rejected_with_its_value(parameter: str, error: str) -> None:
    response = _generate(_file("M", Do=".a.M"), parameter=parameter)
    assert re.match(f"orbit_net: .*{error}", response.error)
    assert not response.file


@pytest.mark.parametrize("file", [_file("Foo", "foo"), _file("N", package="b.class")], ids=["class", "package"])
def test_protoc_plugin_rejects_types_that_need_renaming_unless_it_generates_messages_too(
    file: FileDescriptorProto,
) -> None:
    assert "option messages" in _generate(file).error
    assert not _generate(file, parameter="messages,out=nowhere").error


def test_plugin_rejects_an_rpc_with_an_undefined_message_type() -> None:
    assert "b.N" in _generate(_file("M", Do=".b.N")).error


def test_plugin_raises_type_error_for_a_request_of_the_wrong_class() -> None:
    with pytest.raises(TypeError, match="must be a CodeGeneratorRequest, not bytes"):
        generate(b"")


def test_plugin_reports_an_invalid_descriptor_in_its_response() -> None:
    request = CodeGeneratorRequest(proto_file=[_file("M")])
    assert generate(request, {"a.proto": b"\n\x7fa"}).error.startswith("orbit_net: invalid file descriptor: ")


@pytest.mark.slow
def test_betterproto2_compiler_request_gets_that_packages_response_class(
    protos: Path, generated: dict[str, str]
) -> None:
    from betterproto2_compiler.lib.google import protobuf
    from betterproto2_compiler.lib.google.protobuf import compiler

    inputs = find_inputs([str(protos)], [])
    files = list(map(protobuf.FileDescriptorProto.parse, read_protos(inputs)))
    request = compiler.CodeGeneratorRequest(
        file_to_generate=list(inputs.names), proto_file=files, parameter="messages,out=nowhere"
    )
    response = generate(request)
    assert isinstance(response, compiler.CodeGeneratorResponse)
    found = {file.name: file.content for file in response.file}
    for name in ("acme/shop/v1/__init__.py", "acme/shop/v1/services.py"):
        assert found[name] == generated[name]


def test_plugin_generates_only_the_requested_files() -> None:
    response = generate(CodeGeneratorRequest(proto_file=[_file("M", Do=".a.M")]))
    assert (response.error, list(response.file)) == ("", [])


def test_services_without_a_package_are_generated_at_the_top_level() -> None:
    file, *others = _generate(_file("M", package="", Do=".M")).file
    assert [file.name, *(other.name for other in others)] == [
        *("services.py", "services_descriptors.py", "services_sync.py")
    ]
    assert "from . import M\n" in file.content
    assert '"/Svc/Do"' in file.content


def test_messages_are_generated_only_where_the_plugin_can_see_the_files_that_they_replace(tmp_path: Path) -> None:
    blind = _generate(_file("M"), parameter="messages")
    assert "add out=DIR" in blind.error
    assert not blind.file
    (tmp_path / "a").mkdir()
    (tmp_path / "a" / "__init__.py").write_text("mine = 1", "utf-8")
    seeing = _generate(_file("M"), parameter=f"messages,out={tmp_path}")
    assert "a/__init__.py" not in [file.name for file in seeing.file]
