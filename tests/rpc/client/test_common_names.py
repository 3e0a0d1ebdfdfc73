"""A certificate is good for its alternative names; what its subject is called makes it nobody's (RFC 9525)."""

import pytest
from grpclib.exceptions import GRPCError

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec

pytestmark = pytest.mark.anyio

URI = "orbit://default/node-1"


@pytest.mark.parametrize(
    ("common_name", "hosts"),
    [
        ("localhost", None),
        ("localhost", ()),
        ("localhost", (URI,)),
        ("localhost", ("other.example", "10.0.0.1")),
        ("127.0.0.1", None),
        ("*", None),
    ],
)
async def test_a_server_is_not_its_common_name(site, common_name, hosts):
    """Without the host among its alternative names, or without any, a server is refused; with it, it is not."""
    for names, accepted in ((hosts, False), ((*(hosts or ()), "localhost", "127.0.0.1"), True)):
        tls = site.for_server(site.authority.issue(common_name, hosts=names))
        async with Server([Echo()], codec=RawCodec(), tls=tls) as server:
            [target] = await server.listen("127.0.0.1:0")
            for name in ("localhost", "127.0.0.1"):
                async with Channel(target, codec=RawCodec(), tls=site.for_client(server_name=name)) as channel:
                    if accepted:
                        assert await EchoStub(channel).unary(b"x") == b"x"
                        continue
                    with pytest.raises(RpcError, match="host name mismatch") as caught:
                        await EchoStub(channel).unary(b"x")
                    assert caught.value.status is Status.UNAVAILABLE


class Members(Echo):
    """Serves those whose certificate is for a name that it knows."""

    async def unary(self, request):
        names = current_call().peer.certificate.names
        if not {"node-1", URI} & set(names):
            raise GRPCError(Status.PERMISSION_DENIED, f"{names}")
        return request


@pytest.mark.parametrize(
    ("common_name", "hosts", "accepted"),
    [
        ("node-1", None, False),
        (URI, None, False),
        ("x", ("node-1",), True),
        ("x", (URI,), True),
        ("node-1", ("x",), False),
    ],
)
async def test_a_client_is_not_its_common_name(site, common_name, hosts, accepted):
    """What a server is told of the names of a client has no part of the subject, also where there is nothing else."""
    async with Server([Members()], codec=RawCodec(), tls=site.for_mtls()) as server:
        [target] = await server.listen("127.0.0.1:0")
        tls = site.for_client(site.authority.issue(common_name, hosts=hosts))
        async with Channel(target, codec=RawCodec(), tls=tls) as channel:
            if accepted:
                assert await EchoStub(channel).unary(b"x") == b"x"
                return
            with pytest.raises(RpcError) as caught:
                await EchoStub(channel).unary(b"x")
            assert (caught.value.status, caught.value.message) == (Status.PERMISSION_DENIED, str(tuple(hosts or ())))
