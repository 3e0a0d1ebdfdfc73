"""Our client and ``orbit-net call`` against connect-es on Node.js, and connectrpc under uvicorn."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from orbit_net.cli import main
from orbit_net.client import Channel, WebProtocol
from orbit_net.codec import JsonCodec
from orbit_net.compiler import load_protos
from orbit_net.errors import RpcError
from orbit_net.status import Status
from support.web_clients import PACKAGES, program, run

pytestmark = [pytest.mark.slow, pytest.mark.anyio]

HERE = Path(__file__).parent
PROTO = HERE.parents[1] / "docs/examples/greeter/greeter.proto"


@pytest.fixture(scope="module", params=["connect-es http", "connect-es http2", "connectrpc http"])
def server(request, tmp_path_factory):
    """The URL and the HTTP version."""
    (name, module), folder = request.param.split(), tmp_path_factory.mktemp("server")
    run(sys.executable, "-m", "grpc_tools.protoc", f"-I{PROTO.parent}", "--python_out=.", "-oset", PROTO, cwd=folder)
    command, prefix = [sys.executable, HERE / "connect_server.py"], ""
    if name == "connect-es":
        command, prefix = [program("node"), HERE / "connect_server.cjs", folder / "set", module], "/api"
    env = {**os.environ, "NODE_PATH": str(PACKAGES / "node_modules"), "PYTHONPATH": str(folder)}
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=env) as process:
        try:
            yield f"http://127.0.0.1:{int(process.stdout.readline())}{prefix}", "2" if module == "http2" else "1.1"
        finally:
            process.kill()


@pytest.mark.parametrize(("codec", "compression"), [(None, "gzip"), (JsonCodec(), None)], ids=["binary", "json"])
@pytest.mark.parametrize("name", ["connect", "grpc-web"])
async def test_replies_streams_errors_and_metadata_arrive(server, name, codec, compression):
    greeter, (url, version) = load_protos(PROTO, PROTO.parent).greeter, server
    async with Channel(url, protocol=WebProtocol(name, http_version=version), codec=codec) as channel:
        stub = greeter.services.GreeterStub(channel, metadata={"team": "a"}, timeout=60, compression=compression)
        for text in ("Ada", "ü" * 500_000):
            call = stub.say(greeter.Hello(name=text))
            assert (await call).text == text
            assert call.trailing_metadata["team"] == "a"
        assert (await stub.gather([greeter.Hello(name=letter) for letter in "abc"])).text == "abc"
        with pytest.raises(RpcError) as caught:
            await stub.say(greeter.Hello())
        assert (caught.value.status, caught.value.message) == (Status.INVALID_ARGUMENT, "100 % leer ü")
        replies = stub.repeat(greeter.Hello(name="Bob"))
        assert (await anext(replies)).text == "Bob"
        with pytest.raises(RpcError) as caught:
            await anext(replies)
        assert caught.value.status is Status.OUT_OF_RANGE


@pytest.mark.parametrize("server", ["connect-es http"], indirect=True)
@pytest.mark.parametrize("name", ["connect", "grpc-web"])
def test_call_command_takes_a_protocol(server, name, capsys):
    options = ["--protocol", name, "--import-path", str(PROTO.parent), "--proto", PROTO.name, "-d", '{"name": "Ada"}']
    assert main(["call", *options, server[0], "greeter.Greeter/Say"]) == 0
    assert json.loads(capsys.readouterr().out) == {"text": "Ada"}
