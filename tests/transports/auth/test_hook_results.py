"""A security hook whose result is still pending never lets a caller in."""

from concurrent.futures import Future

import pytest

from orbit_net.model import NodeId
from orbit_net.net import Peer
from orbit_net.security import ClusterSecurity, MemberGate

pytestmark = pytest.mark.anyio

OWN, OTHER = NodeId("a"), NodeId("b")
PEER = Peer(None)


async def later():
    return False


class Awaitable:
    def __await__(self):
        yield


@pytest.mark.parametrize("pending", [later, Awaitable, Future, lambda: (each for each in [False])])
async def test_pending_result_of_a_hook_denies_access(pending, caplog):
    def hook(_):
        return pending()

    assert MemberGate(OWN, None, ClusterSecurity(allow=hook)).includes(OTHER) is False
    assert "access denied: ClusterSecurity.allow returned a " in caplog.text
    assert MemberGate(OWN, hook).includes(OTHER) is False
    assert ClusterSecurity(identify=hook).proves(PEER, OTHER) is False
    assert "must return None to allow" in MemberGate(OWN, None, ClusterSecurity(authorize=hook)).authorize(None, PEER)


@pytest.mark.parametrize("result", [True, False])
async def test_authorize_that_returns_a_bool_denies_and_explains(result):
    gate = MemberGate(OWN, None, ClusterSecurity(authorize=lambda _: result))
    assert gate.authorize(None, PEER).startswith("authorize returned a bool")
