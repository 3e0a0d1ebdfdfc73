"""A resolver in etcd that is not open says so, and nobody waits for an etcd that is not asked."""

import anyio
import pytest

from orbit_net.directory import EtcdNodeResolver, EtcdSettings
from orbit_net.errors import ConfigurationError, OrbitTimeout
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, NodeStatus, StringKey
from support.patience import HANG

pytestmark = pytest.mark.anyio

ACTOR = AddressableReference("Account", StringKey("1"))
HERE = NodeInfo(NodeId("n1"), "127.0.0.1", 1, NodeCapabilities(("Account",)))


@pytest.mark.parametrize("left", [False, True])
async def test_every_question_is_refused_at_once(left):
    """Before it is entered, and after it was left or could not be entered."""
    resolver = EtcdNodeResolver(["127.0.0.1:1"], settings=EtcdSettings(timeout=0.05))
    if left:
        with pytest.raises(OrbitTimeout):
            async with resolver:
                pass
    for ask in (
        resolver.resolve_node(HERE.id),
        resolver.resolve_addressable(ACTOR),
        resolver.join(HERE),
        resolver.release(ACTOR),
        resolver.set_status(NodeStatus.DRAINING),
    ):
        with anyio.fail_after(HANG), pytest.raises(ConfigurationError, match="the resolver is not open"):
            await ask
