"""The process, user and group of a peer on a Unix socket."""

import os
import socket
import struct
import sys
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._rpc.transport.sockets import peer_credentials as module
from orbit_net._rpc.transport.sockets.peer_credentials import peer_credentials
from orbit_net.client import Channel
from orbit_net.net import Peer
from orbit_net.server import Server, current_call
from support.echo import Echo, EchoStub, RawCodec

pytestmark = [pytest.mark.anyio, pytest.mark.posix("Unix sockets")]
has_option = sys.platform == "linux" and hasattr(socket, "SO_PEERCRED")
on_linux = pytest.mark.skipif(not has_option, reason="not applicable: the rules of Linux, except on PyPy")

UNKNOWN = (None, None, None)
CLIENT = """
import os, socket, sys
with socket.socket(socket.AF_UNIX) as client:
    client.connect(sys.argv[1])
    head = "POST /test.Echo/Unary HTTP/1.1", "host: a", "content-type: application/proto", "content-length: 0", "", ""
    client.sendall("\\r\\n".join(head).encode())
    client.recv(1)
print(os.getpid())
"""


class ProtoCodec(RawCodec):
    __content_subtype__ = "proto"


class Recording(Echo):
    async def unary(self, request):
        if request:
            current_call().identify_peer("ada")
        self.peer = current_call().peer
        return request


def ids(peer):
    return peer.pid, peer.uid, peer.gid


@on_linux
@pytest.mark.parametrize("is_unix", [True, False])
async def test_both_ends_have_the_ids_of_the_other_only_on_a_unix_socket(socket_folder, is_unix):
    service = Recording()
    async with Server([service], codec=RawCodec()) as server:
        [target] = await server.listen(f"unix:{socket_folder}/s" if is_unix else "127.0.0.1:0")
        async with Channel(target, codec=RawCodec()) as channel:
            call = EchoStub(channel).unary(b"identify")
            await call
    expected = (os.getpid(), os.geteuid(), os.getegid()) if is_unix else UNKNOWN
    assert (ids(service.peer), ids(call.peer), service.peer.identity) == (expected, expected, "ada")


@on_linux
@pytest.mark.slow
async def test_handler_of_a_web_call_has_the_process_of_its_caller(socket_folder):
    service = Recording()
    async with Server([service], codec=ProtoCodec(), web=True) as server:
        await server.listen(f"unix:{socket_folder}/s")
        done = await anyio.run_process([sys.executable, "-c", CLIENT, f"{socket_folder}/s"])
    assert service.peer.pid == int(done.stdout) != os.getpid()


def test_ids_are_unknown_if_python_lacks_the_option_of_linux(monkeypatch):
    monkeypatch.setattr(module, "sys", SimpleNamespace(platform="linux"))
    monkeypatch.delattr(socket, "SO_PEERCRED", raising=False)
    one, other = socket.socketpair(socket.AF_UNIX)
    with one, other:
        assert peer_credentials(one) == UNKNOWN


def test_ids_change_neither_the_comparison_nor_the_text_of_a_peer():
    known, plain = Peer("/run/a", pid=1, uid=2, gid=3), Peer("/run/a")
    assert (known, hash(known), repr(known), str(known)) == (plain, hash(plain), repr(plain), str(plain))


def test_socket_that_is_unconnected_or_closed_has_no_ids():
    with socket.socket(socket.AF_UNIX) as raw:
        assert peer_credentials(raw) == UNKNOWN
    assert peer_credentials(raw) == UNKNOWN


def xucred(version):
    return struct.pack("IIh16I", version, 501, 2, 20, 80, *[0] * 14)


@pytest.mark.parametrize(
    ("platform", "record", "expected"),
    [
        pytest.param("linux", struct.pack("iII", 0, 2**31, 7), (None, 2**31, 7), marks=on_linux),
        ("darwin", xucred(0), (42, 501, 20)),
        ("freebsd14", xucred(0), (None, 501, 20)),
        ("darwin", xucred(1), UNKNOWN),
        ("darwin", b"short", UNKNOWN),
        ("openbsd7", bytes(12), UNKNOWN),
    ],
    ids=["other namespace", "macOS", "FreeBSD", "later version", "short", "other system"],
)
def test_each_systems_record_is_read_and_an_unknown_one_gives_no_ids(monkeypatch, platform, record, expected):
    monkeypatch.setattr(module, "sys", SimpleNamespace(platform=platform))
    raw = SimpleNamespace(family=socket.AF_UNIX, getsockopt=lambda level, option, size=0: record if size else 42)
    assert peer_credentials(raw) == expected
