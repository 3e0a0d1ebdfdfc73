"""``verify``, ``allow`` and ``authorize`` never take an error or a failing status for a yes."""

import enum
from http import HTTPStatus
from typing import NamedTuple
from unittest.mock import Mock

import pytest
from grpclib import GRPCError

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.grpcio import StatusCode
from orbit_net.interceptors import BearerAuthentication
from orbit_net.model import NodeId
from orbit_net.net import Peer
from orbit_net.proto.google import rpc
from orbit_net.security import ClusterSecurity, MemberGate
from orbit_net.server import Server
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


class Login(NamedTuple):
    user: str | None
    error: object


OWN, OTHER = NodeId("a"), NodeId("b")
DENIALS = [
    False,
    "",
    GRPCError(Status.UNAUTHENTICATED, "hush"),
    PermissionError("hush"),
    PermissionError,
    Status.PERMISSION_DENIED,
    StatusCode.UNAUTHENTICATED,
    HTTPStatus.FORBIDDEN,
    (None, ValueError("hush")),
    (Status.UNAUTHENTICATED, "hush"),
    Login(None, ValueError("hush")),
    rpc.Status(code=16),
]
WITH_REASON = [(False, "why"), (None, "why"), [False, "why"]]
IDENTITIES = [
    True,
    "ann",
    ("ann", "admin"),
    (None, 7),
    ["", "ann"],
    401,
    Status.OK,
    enum.Enum("Status", "ACTIVE").ACTIVE,
]
IDENTITIES += [Mock(spec=Login), Login("ann", None), type("Status", (), {"code": 1, "details": "active"})()]


def gate_of(hook):
    return MemberGate(OWN, None, ClusterSecurity(allow=hook, authorize=hook))


@pytest.mark.parametrize("protocol", ["grpc", "grpc-web", "connect"])
async def test_verify_admits_identities_and_no_denial(protocol, caplog):
    results = iter([*IDENTITIES, *DENIALS])

    async def verify(token):
        return next(results)

    async with Server([Echo()], codec=RawCodec(), interceptors=[BearerAuthentication(verify)], web=True) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawCodec(), protocol=protocol) as channel:
            stub = EchoStub(channel, metadata={"authorization": "Bearer hush"}, timeout=HANG)
            for _ in IDENTITIES:
                await stub.unary(b"")
            assert "verify" not in "".join(caplog.messages)
            for _ in DENIALS:
                with pytest.raises(RpcError, match="UNAUTHENTICATED"):
                    await stub.unary(b"")
    assert "hush" not in caplog.text


async def test_allow_and_authorize_deny_alike():
    hooks = [lambda _, result=result: result for result in (*DENIALS, *WITH_REASON)]
    for gate in map(gate_of, [*hooks, {}.__getitem__]):
        assert not gate.includes(OTHER)
        assert gate.authorize(None, Peer(None))


def test_allow_never_makes_a_client_a_member():
    gate = gate_of(lambda _: True)
    assert not gate.includes(NodeId("0123456789abcdef", "client"))
    assert gate.includes(NodeId("billing", "client"))
