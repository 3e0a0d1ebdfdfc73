"""The Validation interceptor, with the real protovalidate."""

import re
from pathlib import Path
from types import SimpleNamespace

import pytest
from grpclib.const import Cardinality, Handler

from orbit_net import grpcio
from orbit_net._rpc.server.descriptors import files_of_pool
from orbit_net.cli import main
from orbit_net.client import Channel
from orbit_net.compiler import load_protos
from orbit_net.details import BadRequest
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.interceptors import Validation
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.protobuf import descriptor_of, to_google
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from support.echo import Echo, EchoStub, RawCodec
from support.programs import output_of
from support.web import JSON, TRANSPORTS, web_client

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once]

PROTO = """
syntax = "proto3";
package checked;
import "buf/validate/validate.proto";
import "google/api/annotations.proto";

message User {
  option (buf.validate.message).cel = {id: "lucky", expression: "this.age != 13"};
  int32 age = 1 [(buf.validate.field).int32.gte = 0];
  repeated User friends = 2;
  map<string, User> named = 3;
  optional string pin = 4 [(buf.validate.field).cel = {id: "pin", expression: "int(this) > 0"}];
}
service Users {
  rpc Add(User) returns (User) { option (google.api.http) = {post: "/users" body: "*"}; }
  rpc AddAll(stream User) returns (User);
}
"""


@pytest.fixture(scope="module", autouse=True)
def protovalidate():
    return pytest.importorskip("protovalidate")


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    folder = tmp_path_factory.mktemp("protos")
    (folder / "checked.proto").write_text(PROTO)
    return load_protos(folder).checked


def generated(api, seen):
    class Users(api.services.UsersBase):
        async def add(self, request):
            seen.append(request.age)
            return request

        def add_all(self, requests):
            seen.extend(request.age for request in requests)
            return api.User()

    return Users()


def pb2(api, seen):
    cls = type(to_google(api.User()))

    async def handle(stream):
        async for request in stream:
            seen.append(request.age)
        await stream.send_message(cls())

    handler = Handler(handle, Cardinality.STREAM_UNARY, cls, cls)
    return SimpleNamespace(__mapping__=lambda: {f"/checked.Users/{name}": handler for name in ("Add", "AddAll")})


def servicers(api, seen, *, is_async=False):
    from google.api import annotations_pb2

    for file in reversed([*files_of_pool(descriptor_of(api.User).file.pool, ["checked.User"])]):
        if not file[2:].startswith(b"google/"):
            annotations_pb2.DESCRIPTOR.pool.AddSerializedFile(file)

    def add_all(requests, _):
        seen.extend(request.age for request in requests)
        return b""

    async def add_all_async(requests, _):
        async for request in requests:
            seen.append(request.age)
        return b""

    service = grpcio.aio.Servicers() if is_async else grpcio.Servicers()
    handlers = {
        "Add": grpcio.unary_unary_rpc_method_handler(lambda request, _: add_all([request], _), api.User.parse),
        "AddAll": grpcio.stream_unary_rpc_method_handler(add_all_async if is_async else add_all, api.User.parse),
    }
    service.add_registered_method_handlers("checked.Users", handlers)
    return service


def aio_servicers(api, seen):
    return servicers(api, seen, is_async=True)


async def failure(call, status=Status.INVALID_ARGUMENT):
    with pytest.raises(RpcError) as caught:
        await call
    assert caught.value.status is status
    return caught.value


def fields(error):
    return [(one.field, one.reason) for one in error.detail(BadRequest).field_violations]


@pytest.mark.parametrize("service", [generated, pb2, servicers, aio_servicers])
async def test_handler_receives_only_valid_requests(api, service, protovalidate, caplog):
    seen = []
    async with ChannelFor([service(api, seen)], server_interceptors=[Validation()]) as channel:
        stub = api.services.UsersStub(channel)
        await stub.add(api.User(1))
        assert fields(await failure(stub.add(api.User(13)))) == [("", "lucky")]
        error = await failure(stub.add_all([api.User(2), api.User(-1), api.User(3)]))
    assert fields(error) == [("age", "int32.gte")]
    assert protovalidate.ViolationsPb.from_binary(error.rich_details[0].value).violations[0].rule_id == "int32.gte"
    assert seen == [1, 2] or (service is servicers and seen == [1])  # its thread receives in batches
    assert not caplog.text


@pytest.mark.parametrize("protocol", ["grpc", "grpc-web", "connect"])
async def test_many_violations_are_cut_to_fit_the_trailers(api, protocol):
    async with Server([generated(api, [])], interceptors=[Validation()], web=True) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, protocol=protocol, proxy=None) as channel:
            error = await failure(api.services.UsersStub(channel).add(api.User(friends=[api.User(-1)] * 200)))
            large = await failure(api.services.UsersStub(channel).add(api.User(friends=[api.User(-1)] * 1000)))
    assert fields(error)[10] == ("friends[10].age", "int32.gte")
    assert "199" in error.message
    assert len(fields(large)) == 1


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("service", [generated, servicers])
async def test_rest_client_gets_the_violations_as_json(api, transport, service):
    async with web_client(transport, service(api, []), interceptors=[Validation()]) as client:
        response = await client.request("POST", "/users", JSON, b'{"age": -1}')
    assert response.status == 400
    assert response.json["details"][1]["debug"]["fieldViolations"][0]["field"] == "age"


async def test_values_appear_in_neither_the_status_message_nor_the_log(api, caplog):
    secret, seen = "hunter2", []
    async with ChannelFor([generated(api, seen)], server_interceptors=[Validation()]) as channel:
        stub = api.services.UsersStub(channel)
        error = await failure(stub.add(api.User(named={secret: api.User(-1)})))
        await failure(stub.add(api.User(pin=secret)), Status.UNKNOWN)
    assert fields(error) == [(f'named["{secret}"].age', "int32.gte")]
    assert secret not in error.message + caplog.text
    assert "checked.User" in caplog.text
    assert not seen


async def test_request_without_a_descriptor_fails_unless_it_is_exempt(caplog):
    async with ChannelFor([Echo()], RawCodec(), server_interceptors=[Validation()]) as channel:
        await failure(EchoStub(channel).unary(b"x"), Status.UNKNOWN)
    assert "no descriptor" in caplog.text
    validation = Validation(exempt=["/test.Echo/Unary"])
    async with ChannelFor([Echo()], RawCodec(), server_interceptors=[validation]) as channel:
        assert await EchoStub(channel).unary(b"x") == b"x"
    with pytest.raises(ConfigurationError, match="exempt"):
        Validation(exempt="/test.Echo/Unary")


async def test_own_services_of_a_node_need_no_exemption():
    config = NodeConfig.load(
        environment={}, node={"listen": "127.0.0.1:0", "name": "a", "raft": True, "data": ":memory:"}
    )
    async with OrbitNode(config, interceptors=[Validation()]) as node:
        assert all(one.request_type.__module__.startswith("orbit_net.") for one in node.server._handlers.values())


@pytest.mark.release
def test_documented_example_works_and_gen_notes_the_interceptor_once(tmp_path, monkeypatch, capsys):
    page = (Path(__file__).parents[3] / "docs/grpc/interceptors.md").read_text("utf-8")
    section = page.partition("\n## Validation\n")[2]
    blocks = dict(re.findall(r"^```(\w+)\n(.*?)^```", section, re.DOTALL | re.MULTILINE))
    monkeypatch.chdir(tmp_path)
    Path("users.proto").write_text(blocks["proto"])
    Path("checked.proto").write_text(PROTO)
    assert main(["gen", "--out", "generated", "users.proto", "checked.proto"]) == 0
    assert capsys.readouterr().err.count("Validation") == 1
    monkeypatch.setenv("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")
    assert output_of(blocks["py"]) == blocks["text"].split()
    assert main(["gen", "--style=grpcio", "--out=.", "users.proto", "buf/validate/validate.proto"]) == 0
    assert output_of("import users_pb2") == []
