"""The subscribers of the manual and of the chat example resume after nginx has ended their stream."""

import random
import re
import runpy
import sys
from contextlib import aclosing
from pathlib import Path
from types import SimpleNamespace

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import CallReset, RpcError
from orbit_net.server import Server
from orbit_net.status import Status
from support.etcd_server import free_ports
from support.nginx import needs_nginx, nginx
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow, needs_nginx]

DOCS = Path(__file__).parents[2] / "docs"
CONFIG = """
daemon off;
user root;
worker_processes 2;
worker_shutdown_timeout {shutdown_timeout};
pid {root}/pid;
error_log {root}/error.log notice;
events {{}}
http {{
    access_log off;
    client_body_temp_path {root}/body;
    proxy_temp_path {root}/proxy;
    fastcgi_temp_path {root}/fastcgi;
    uwsgi_temp_path {root}/uwsgi;
    scgi_temp_path {root}/scgi;
    server {{
        listen 127.0.0.1:{port} http2;
        location / {{ grpc_pass grpc://{upstream}; grpc_read_timeout {idle_timeout}; }}
    }}
}}
"""


@pytest.fixture(scope="module")
def chat():
    """The names of the chat example. Its package ``generated`` is forgotten afterwards: other examples have one too."""
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(DOCS / "examples/chat")
        yield SimpleNamespace(**runpy.run_path(str(DOCS / "examples/chat/room.py")))
    for name in list(sys.modules):
        if name.partition(".")[0] == "generated":
            del sys.modules[name]


async def follow_as_the_manual(chat, stub, show):
    page = (DOCS / "grpc/streams.md").read_text("utf-8")
    [code] = re.findall(r"```py\n(async def follow\(.*?)```", page, re.DOTALL)
    names = {
        "anyio": anyio,
        "random": random.Random(1),
        "show": show,
        "NewsStub": chat.ChatStub,
        "Topic": chat.Position,
    }
    names |= {"CallReset": CallReset, "RpcError": RpcError, "Status": Status}
    exec(code, names)
    await names["follow"](stub)


async def follow_as_the_example(chat, stub, show):
    async with aclosing(chat.follow(stub, "Ada")) as lines:
        async for line in lines:
            show(line)


@pytest.mark.parametrize("follow", [follow_as_the_manual, follow_as_the_example])
@pytest.mark.parametrize(
    ("reloads", "timeouts"),
    [
        pytest.param(False, {"idle_timeout": "300ms", "shutdown_timeout": "1h"}, id="reset when idle"),
        pytest.param(True, {"idle_timeout": "1s", "shutdown_timeout": "1h"}, id="reset by an old worker"),
        pytest.param(True, {"idle_timeout": "1h", "shutdown_timeout": "100ms"}, id="closed by an old worker"),
    ],
)
async def test_subscriber_gets_each_line_once_although_nginx_ends_its_streams(
    chat, tmp_path, follow, reloads, timeouts
):
    class Room(chat.Room):
        async def subscribe(self, request):
            await self.say(chat.Post(text="joined"))  # so each line needs a new subscription
            await super().subscribe(request)

    [port] = free_ports(1)
    show, shown = anyio.create_memory_object_stream(100)
    async with Server([Room(tmp_path / "history.jsonl")]) as server:
        [upstream] = await server.listen("127.0.0.1:0")
        async with (
            nginx(tmp_path, CONFIG, port=port, upstream=upstream, **timeouts) as reload,
            Channel(f"127.0.0.1:{port}") as channel,
            show,
            shown,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(follow, chat, chat.ChatStub(channel), show.send_nowait)
            with anyio.fail_after(HANG):
                assert (await shown.receive()).number == 1
                for number in (2, 3):
                    if reloads:
                        await reload()
                    assert (await shown.receive()).number == number
            tasks.cancel_scope.cancel()
