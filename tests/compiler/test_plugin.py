"""The plugin as protoc runs it, and what it refuses."""

from __future__ import annotations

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
from orbit_net.compiler.inputs import find_inputs

PLUGIN = Path(sysconfig.get_path("scripts"), "protoc-gen-orbit_net")


def _protoc(protos: Path, out: Path, *options: str) -> subprocess.CompletedProcess[str]:
    files = sorted(str(path) for path in protos.rglob("*.proto"))
    command = [
        *(sys.executable, "-m", "grpc_tools.protoc", f"--proto_path={protos}"),
        *(f"--plugin=protoc-gen-orbit_net={PLUGIN}", f"--orbit_net_out={out}", *options, *files),
    ]
    return subprocess.run(command, capture_output=True, encoding="utf-8", check=False)


@pytest.mark.slow
def test_protoc_runs_the_plugin(protos: Path, tmp_path: Path, generated: dict[str, str]) -> None:
    """protoc with the plugin writes the same text as orbit-net gen, under the module name that is asked for."""
    done = _protoc(protos, tmp_path, "--orbit_net_opt=module=stubs")
    assert (done.returncode, done.stderr) == (0, "")
    names = ["acme/shop/v1/stubs.py", "acme/shop/v1/stubs_descriptors.py", "acme/shop/v1/stubs_sync.py"]
    assert sorted(path.relative_to(tmp_path).as_posix() for path in tmp_path.rglob("*.py")) == names
    stubs, descriptors, sync = ((tmp_path / name).read_text("utf-8") for name in names)
    assert stubs.replace("stubs_descriptors", "services_descriptors") == generated["acme/shop/v1/services.py"]
    assert descriptors == generated["acme/shop/v1/services_descriptors.py"]
    assert sync == generated["acme/shop/v1/services_sync.py"]


@pytest.mark.slow
def test_the_plugin_writes_messages(protos: Path, tmp_path: Path, generated: dict[str, str]) -> None:
    """With the option for it, it writes all that orbit-net gen writes, also of files that are not of proto3."""
    done = _protoc(protos, tmp_path, "--orbit_net_opt=messages")
    assert (done.returncode, done.stderr) == (0, "")
    written = {
        path.relative_to(tmp_path).as_posix(): path.read_text("utf-8") for path in tmp_path.rglob("*") if path.is_file()
    }
    assert written == generated
    text = 'edition = "2023"; package a;\n// caf\xe9\nmessage M { int32 x = 1; }'
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "a.proto").write_text(text, encoding="latin-1")
    done = _protoc(tmp_path / "in", tmp_path, "--orbit_net_opt=messages,on_path")
    assert (done.returncode, done.stderr) == (0, "")
    assert "from message_pool import" in (tmp_path / "a" / "__init__.py").read_text("utf-8")


@pytest.mark.slow
def test_protoc_shows_errors_of_the_plugin(protos: Path, tmp_path: Path) -> None:
    """An unknown option ends in one line by protoc, not in a traceback."""
    done = _protoc(protos, tmp_path, "--orbit_net_opt=modul=stubs")
    assert done.returncode == 1
    assert (
        done.stderr
        == "--orbit_net_out: orbit_net: unknown option 'modul=stubs'; known are module=NAME, messages and on_path\n"
    )


@pytest.mark.slow
def test_input_that_is_no_request() -> None:
    """Bytes that protoc would not send end in one line and status 1."""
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
        ("speed=high", "unknown option 'speed=high'; known are module=NAME, messages and on_path"),
        ("module", "module='' is not a name that Python can import"),
        ("module=", "module='' is not a name that Python can import"),
        ("module=my-stubs", "module='my-stubs' is not a name that Python can import"),
        ("module=class", "module='class' is not a name that Python can import"),
        ("module=__init__", "module='__init__' would overwrite a generated message module"),
        ("module=a,module=b", "option 'module' is given twice"),
    ],
)
def test_bad_parameters(parameter: str, error: str) -> None:
    """A parameter that cannot be followed is refused with its value."""
    response = _generate(_file("M", Do=".a.M"), parameter=parameter)
    assert response.error == f"orbit_net: {error}"
    assert not response.file


def test_two_rpcs_of_one_python_name() -> None:
    """Two rpcs that Python would call the same are refused: one would silently replace the other."""
    response = _generate(_file("M", GetFoo=".a.M", get_foo=".a.M"))
    assert response.error == (
        "orbit_net: a.proto: the rpcs GetFoo and get_foo of a.Svc would both be called get_foo in Python; rename one"
    )


def test_two_services_of_one_python_name() -> None:
    """Two services that Python would call the same are refused."""
    file = _file("M", Do=".a.M")
    file.service.append(ServiceDescriptorProto(name="svc"))
    assert _generate(file).error == (
        "orbit_net: a.proto: the services Svc and svc of package a would both be called Svc in Python; rename one"
    )


def test_two_messages_of_one_python_name() -> None:
    """A message whose Python class another message would replace is refused, with the files of both."""
    file = _file("Foo", "FooBar", Do=".a.FooBar")
    file.message_type[0].nested_type.append(DescriptorProto(name="Bar"))
    assert _generate(file).error == (
        "orbit_net: a.proto: a.Foo.Bar and a.FooBar both become the Python class FooBar; rename one"
    )
    other = _file("FooB")
    other.name = "b.proto"
    other.message_type[0].nested_type.append(DescriptorProto(name="Ar"))
    assert _generate(_file("FooBAr", Do=".a.FooBAr"), other).error == (
        "orbit_net: b.proto: a.FooBAr of a.proto and a.FooB.Ar both become the Python class FooBAr; rename one"
    )


def test_module_behind_a_package() -> None:
    """A module that a proto package of the same name would hide is refused."""
    response = _generate(_file("M", Do=".a.M"), _file("N", package="a.services.v1"))
    assert response.error == (
        "orbit_net: the generated stub module would be shadowed by the package a.services; choose another module=NAME"
    )


def test_descriptors_behind_a_package() -> None:
    """So is the module of descriptors."""
    response = _generate(_file("M", Do=".a.M"), _file("N", package="a.services_descriptors"))
    assert "would be shadowed by the package a.services_descriptors;" in response.error


def test_package_that_python_cannot_import() -> None:
    """A package with a keyword in its name is refused, its own services and those of others."""
    for files in ([_file("M", Do=".b.class.N"), _file("N", package="b.class")], [_file("N", package="b.class")]):
        assert _generate(*files).error == (
            "orbit_net: b.class.proto: Python cannot import a package called b.class: class is a keyword; rename it"
        )


def test_unknown_message() -> None:
    """A request without the file of a message is refused by its name."""
    assert _generate(_file("M", Do=".b.N")).error == "orbit_net: no file defines b.N"


def test_request_of_another_type() -> None:
    """Its type is named."""
    with pytest.raises(TypeError, match="must be a CodeGeneratorRequest, not bytes"):
        generate(b"")


def test_invalid_descriptor() -> None:
    """It is an error of the response."""
    request = CodeGeneratorRequest(proto_file=[_file("M")])
    assert generate(request, {"a.proto": b"\n\x7fa"}).error.startswith("orbit_net: invalid file descriptor: ")


@pytest.mark.slow
def test_request_of_betterproto2_compiler(protos: Path, generated: dict[str, str]) -> None:
    """It is answered with that package's response class."""
    from betterproto2_compiler.lib.google import protobuf
    from betterproto2_compiler.lib.google.protobuf import compiler

    inputs = find_inputs([str(protos)], [])
    files = list(map(protobuf.FileDescriptorProto.parse, read_protos(inputs)))
    request = compiler.CodeGeneratorRequest(file_to_generate=list(inputs.names), proto_file=files, parameter="messages")
    response = generate(request)
    assert isinstance(response, compiler.CodeGeneratorResponse)
    found = {file.name: file.content for file in response.file}
    for name in ("acme/shop/v1/__init__.py", "acme/shop/v1/services.py"):
        assert found[name] == generated[name]


def test_only_the_files_asked_for() -> None:
    """Services of imported files are not generated; a request for nothing gives nothing."""
    response = generate(CodeGeneratorRequest(proto_file=[_file("M", Do=".a.M")]))
    assert (response.error, list(response.file)) == ("", [])


def test_without_a_package() -> None:
    """Services of a file without a package go to the top, with routes that have no package either."""
    file, *others = _generate(_file("M", package="", Do=".M")).file
    assert [file.name, *(other.name for other in others)] == [
        *("services.py", "services_descriptors.py", "services_sync.py")
    ]
    assert "from . import M\n" in file.content
    assert '"/Svc/Do"' in file.content
