"""``orbit-net gen --style grpcio`` and ``grpc.protos()``, compared with the output of grpcio-tools."""

import ast
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from orbit_net import grpcio
from orbit_net.cli import main
from orbit_net.compiler import CompileError

COMMENT = '""" + str(1 / 0) + """ \\N{nothing} "'
PROTOS = {
    "styled_base.proto": 'syntax = "proto3"; message StyledBase { optional string a_b = 1; }',
    "styled-dir/in/x-y.proto": 'edition = "2023"; package styled.odd; message None { int32 a = 1; }',
    "styled/shop.proto": f"""
        syntax = "proto2";
        package styled.v1;
        import public "styled_base.proto";
        import "styled-dir/in/x-y.proto";
        import "google/protobuf/descriptor.proto";
        import "google/protobuf/timestamp.proto";
        option java_package = "x";
        extend google.protobuf.FieldOptions {{
          optional string tag = 50001;
          optional string draft = 50002 [retention = RETENTION_SOURCE];
        }}
        enum Color {{ RED = 0; True = 1 [deprecated = true]; }}
        // {COMMENT}
        message Item {{
          enum Kind {{ PLAIN = 0; }}
          message Part {{ optional Kind kind = 1; }}
          optional string str = 1 [(tag) = "t", (draft) = "d", json_name = "S"];
          repeated Part parts = 2;
          map<string, Part> by_name = 3;
          map<int32, Color> colors = 4;
          optional google.protobuf.Timestamp at = 5;
          optional bool from = 6;
          optional double self = 7;
          oneof choice {{ styled.odd.None nothing = 8; StyledBase base = 9; }}
          extensions 100 to 200 [verification = UNVERIFIED];
          extend Item {{ optional int32 extra = 100; }}
        }}
        // {COMMENT}
        service Shop {{
          // {COMMENT}
          rpc Get(Item) returns (StyledBase) {{ option deprecated = true; }}
          rpc List(Item.Part) returns (stream Item);
          rpc Put(stream Item) returns (google.protobuf.Timestamp) {{}}
          rpc Talk(stream Item) returns (stream Item);
        }}
        service Closed {{}}
    """,
}
OBSERVE = """
import inspect, json, sys
from unittest import mock
from google.protobuf import descriptor_pb2
sys.modules["grpc"] = grpc = mock.MagicMock(__version__="1.999.0")
sys.modules["grpc._utilities"] = mock.Mock(first_version_is_lower=lambda *_: False)
from styled import shop_pb2 as m, shop_pb2_grpc as s

def plain(value):
    if isinstance(value, dict):
        return {key: plain(each) for key, each in value.items()}
    return getattr(getattr(value, "__self__", None), "__name__", "") + getattr(value, "__name__", type(value).__name__)

def copy(descriptor, proto):
    descriptor.CopyToProto(proto)
    return proto.SerializeToString().hex()

channel, server, context = mock.Mock(), mock.Mock(), mock.Mock()
stub = s.ShopStub(channel)
s.add_ShopServicer_to_server(s.ShopServicer(), server)
try:
    s.ShopServicer().Get(None, context)
except NotImplementedError as error:
    unimplemented = [str(error), context.set_details.call_args.args]
print(json.dumps({
    "descriptors": [each.serialized_pb.hex() for each in (m.DESCRIPTOR, *m.DESCRIPTOR.dependencies)],
    "names": sorted(name for name in vars(m) if name[0] != "_" and name != "importlib"),
    "classes": sorted(name for name in vars(s) if "Shop" in name or "Closed" in name),
    "module": m.Item.Part.__module__,
    "option": m.Item.DESCRIPTOR.fields_by_name["str"].GetOptions().Extensions[m.tag],
    "message": copy(m.Item.Part.DESCRIPTOR, descriptor_pb2.DescriptorProto()),
    "service": copy(m.DESCRIPTOR.services_by_name["Shop"], descriptor_pb2.ServiceDescriptorProto()),
    "stub": [sorted(vars(stub)), [(name, args, plain(keywords)) for name, args, keywords in channel.method_calls]],
    "handlers": [(name, plain(args[0]), plain(keywords)) for name, args, keywords in grpc.method_calls],
    "server": [name for name, *_ in server.method_calls],
    "signatures": [str(inspect.signature(each)) for each in (s.Shop.Get, s.Shop.Put, s.ShopServicer.Talk)],
    "unimplemented": unimplemented,
}))
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A working directory with the folder ``protos``. Modules that a test imports from it are removed afterwards."""
    for name, text in PROTOS.items():
        (tmp_path / "protos" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "protos" / name).write_text(text)
    monkeypatch.chdir(tmp_path)
    yield tmp_path
    for name in [name for name in sys.modules if name.startswith("styled")]:
        del sys.modules[name]


def generate(*options, out="out"):
    return main(["gen", "--style", "grpcio", "--out", out, *options, "protos"])


def by_grpcio_tools(out):
    Path(out).mkdir()
    outputs = [f"--{kind}_out={out}" for kind in ("python", "pyi", "grpc_python")]
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", "-Iprotos", *outputs, *PROTOS], check=True, timeout=60)


def listing(folder):
    return sorted(path.relative_to(folder).as_posix() for path in Path(folder).rglob("*.py*"))


@pytest.mark.release
@pytest.mark.parametrize("runtime", ["python", "upb"])
def test_generated_modules_behave_like_those_of_grpcio_tools(project, runtime):
    def observe(folder):
        environment = {**os.environ, "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": runtime}
        command = [sys.executable, "-B", "-c", OBSERVE]
        return json.loads(subprocess.check_output(command, cwd=folder, env=environment, timeout=60))

    # grpcio-tools does not escape comments.
    Path("protos/styled/shop.proto").write_text(PROTOS["styled/shop.proto"].replace(COMMENT, "Text."))
    by_grpcio_tools("theirs")
    assert generate() == 0
    assert listing("out") == listing("theirs")
    assert observe("out") == observe("theirs")


@pytest.mark.slow
def test_codegen_overwrites_grpcio_tools_output_but_not_handwritten_files(project, capsys):
    by_grpcio_tools("out")
    assert generate() == generate("--check") == 0
    Path("out/styled_base_pb2.pyi").write_text("x: int\n")
    assert generate() == 1
    assert "would be overwritten" in capsys.readouterr().err


def test_comments_stay_text_and_every_file_is_valid_python(project):
    assert generate() == 0
    trees = {name: ast.parse(Path("out", name).read_text()) for name in listing("out")}
    documented = [
        node.name
        for name in ("styled/shop_pb2.pyi", "styled/shop_pb2_grpc.py")
        for node in ast.walk(trees[name])
        if isinstance(node, ast.ClassDef | ast.FunctionDef) and ast.get_docstring(node) == COMMENT
    ]
    assert documented == ["Item", "ShopStub", "ShopServicer", "Get"]


@pytest.mark.slow
def test_grpcio_style_codegen_checks_and_prunes_only_its_own_output_files(project, capsys):
    for name in ("styled/shop.proto", "styled-dir/in/x-y.proto"):
        Path("protos", name).write_text('syntax = "proto3"; package styled;')
    native = ["gen", "--out", "out", "--prune", "protos/styled_base.proto", "-Iprotos"]
    assert generate("--check") == 1
    assert generate() == generate(out="out/nested") == main(native) == generate("--check", "--prune") == 0
    before = listing("out")
    Path("protos/styled/shop.proto").unlink()
    assert generate("--check", "--prune") == 1
    assert "shop_pb2.pyi: stale" in capsys.readouterr().err
    assert generate("--prune") == 0
    assert {*before} - {*listing("out")} == {f"styled/shop_pb2{suffix}" for suffix in (".py", ".pyi", "_grpc.py")}


def test_two_files_with_one_module_name_are_rejected(project, capsys):
    Path("protos/styled-base.proto").write_text('syntax = "proto3";')
    assert generate() == 1
    assert "also generates styled_base_pb2.py" in capsys.readouterr().err


def test_protos_and_services_are_loaded_from_sys_path(project, monkeypatch):
    keywords = 'syntax = "proto3"; import "styled-dir/in/x-y.proto"; package styled.odd;'
    Path("protos/styled/odd.proto").write_text(keywords + "service grpc { rpc from(None) returns (None); }")
    monkeypatch.syspath_prepend(project / "protos")
    messages, services = grpcio.protos_and_services("styled/odd.proto")
    assert messages is grpcio.protos("styled/odd.proto") is sys.modules["styled.odd_pb2"]
    assert messages.DESCRIPTOR.services_by_name["grpc"].methods[0].input_type.name == "None"
    assert services.grpc is grpcio
    assert callable(services.grpcServicer().from_)
    assert getattr(grpcio.protos("styled-dir/in/x-y.proto"), "None")(a=1).SerializeToString() == b"\x08\x01"


def test_grpcio_dynamic_stubs_raise_if_disabled_or_the_proto_is_missing_or_invalid(project, monkeypatch):
    monkeypatch.syspath_prepend(project / "protos")
    with pytest.raises(ModuleNotFoundError, match="styled_absent_pb2"):
        grpcio.protos("styled_absent.proto")
    Path("protos/styled_bad.proto").write_text("message {")
    with pytest.raises(CompileError, match=r"styled_bad\.proto:1"):
        grpcio.services("styled_bad.proto")
    monkeypatch.setenv("GRPC_PYTHON_DISABLE_DYNAMIC_STUBS", "true")
    with pytest.raises(NotImplementedError, match="DISABLE_DYNAMIC_STUBS"):
        grpcio.protos("styled_base.proto")


CALL = """
import sys
from concurrent.futures import ThreadPoolExecutor
if sys.argv[1] == "orbit_net.grpcio":
    sys.modules["grpc"] = None
from styled import shop_pb2 as m, shop_pb2_grpc as s

class Shop(s.ShopServicer):
    def Talk(self, requests, context):
        yield from requests

    def Get(self, request, context):
        return m.StyledBase(a_b=request.str)

server = s.grpc.server(ThreadPoolExecutor(2))
s.add_ShopServicer_to_server(Shop(), server)
target, direct = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}", (("grpc.enable_http_proxy", 0),)
server.start()
with s.grpc.insecure_channel(target, direct) as channel:
    [item] = s.ShopStub(channel).Talk(iter([m.Item(str="a")]))
print(s.grpc.__name__, s.Shop.Get(item, target, direct, insecure=True).a_b)
server.stop(None).wait()
"""


@pytest.mark.release
@pytest.mark.parametrize("implementation", ["grpc", "orbit_net.grpcio"])
def test_generated_services_run_on_grpcio_and_on_the_grpcio_shim_without_it(project, implementation):
    assert generate() == 0
    command = [sys.executable, "-c", CALL, implementation]
    assert subprocess.check_output(command, cwd="out", text=True, timeout=60) == f"{implementation} a\n"
