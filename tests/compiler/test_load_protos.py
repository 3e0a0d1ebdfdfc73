"""Loading ``.proto`` files at run time."""

import inspect
import pickle
import subprocess
import sys

import pytest

from orbit_net.compiler import CompileError, compile_protos, load_protos
from orbit_net.testing import ChannelFor

PROTO = """syntax = "proto3"; package demo.v1; import "google/protobuf/any.proto";
// A greeting.
message Hello { string name = 1; google.protobuf.Any detail = 2; }
service Greeter { rpc Say(Hello) returns (Hello); }
"""


@pytest.fixture
def proto(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "demo.proto").write_text(PROTO, encoding="utf-8")
    return tmp_path / "demo.proto"


@pytest.mark.anyio
async def test_loaded_service_can_be_served_and_called(proto):
    demo = load_protos("demo.proto").demo.v1

    class Greeter(demo.services.GreeterBase):
        async def say(self, request):
            return demo.Hello(name=request.name.upper())

    async with ChannelFor([Greeter()]) as channel:
        assert await demo.services.GreeterStub(channel).say(demo.Hello(name="you")) == demo.Hello(name="YOU")
    assert b"demo.proto" in Greeter().__descriptors__()[-1]


def test_load_protos_matches_gen_and_leaves_no_files_or_import_hooks(proto):
    finders = list(sys.meta_path)
    protos = load_protos(proto, proto.parent, module="stubs")
    generated = compile_protos(["demo.proto"], module="stubs")
    assert inspect.getsource(protos.demo.v1) == generated["demo/v1/__init__.py"]
    assert inspect.getsource(protos.demo.v1.stubs_sync) == generated["demo/v1/stubs_sync.py"]
    message = protos.demo.v1.Hello(name="x")
    assert protos.google.protobuf.Any.pack(message).unpack() == message
    assert list(proto.parent.iterdir()) == [proto]
    assert sys.meta_path == finders


def test_loading_the_same_proto_twice_returns_the_same_package(proto):
    assert load_protos(["demo.proto"]) is load_protos(proto.parent)


def test_reloading_a_changed_proto_gives_new_classes_and_the_old_ones_keep_working(proto):
    old = load_protos(proto).demo.v1
    proto.write_text(PROTO.replace("string name = 1;", "string name = 1; int32 age = 3;"), encoding="utf-8")
    new = load_protos(proto).demo.v1
    assert old.Hello.parse(bytes(new.Hello(name="x", age=3))).name == "x"
    for message in (old.Hello(name="x"), new.Hello(age=3)):
        assert pickle.loads(pickle.dumps(message)) == message


def test_load_protos_exposes_messages_without_a_package_at_the_top_level(proto):
    proto.write_text('syntax = "proto3"; message Top { int32 x = 1; }', encoding="utf-8")
    assert bytes(load_protos(proto).Top(x=1)) == b"\x08\x01"


def test_load_protos_reports_an_invalid_file_with_line_and_column(proto):
    proto.write_text('syntax = "proto3";\nmessage M { N n = 1; }', encoding="utf-8")
    with pytest.raises(CompileError, match=r"^demo\.proto:2:13: N is not defined$"):
        load_protos("demo.proto")


@pytest.mark.release
def test_another_process_unpickles_after_loading_the_same_file(proto):
    script = (
        "import pickle, sys\nfrom orbit_net.compiler import load_protos\n"
        "load_protos('demo.proto')\nprint(pickle.load(sys.stdin.buffer).name)"
    )
    data = pickle.dumps(load_protos(proto).demo.v1.Hello(name="you"))
    done = subprocess.run([sys.executable, "-c", script], input=data, capture_output=True, check=True)
    assert done.stdout.strip() == b"you"
