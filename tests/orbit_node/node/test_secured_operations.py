"""Operations on nodes that have TLS or a secret, and do not trust loopback."""

import logging
from dataclasses import dataclass, replace

import anyio
import pytest

from orbit_net._orbit_node.node.peer_probe import get_progress, peer_statuses
from orbit_net.actors import Actor
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.proto.etcdserverpb import RangeRequest
from orbit_net.proto.etcdserverpb.services import KvStub
from orbit_net.security import ClusterSecret, ClusterSecurity
from support.certificates import Site
from support.firewalled_cluster import Stored, running, within

__all__ = ["running"]

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.posix("loopback must deliver synchronously")]


def secured(tls=None):
    def prepare(cluster):
        plain = cluster._config
        security = ClusterSecurity(secret=ClusterSecret("a secret of a cluster"), tls=tls, trust_loopback=False)
        cluster._config = lambda name, keys: replace(plain(name, keys), security=security)

    return prepare


def errors_of(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]


async def test_members_get_each_others_progress_with_two_phase_commit_loaded(running, caplog):
    async with running("ab", "raft", prepare=secured()) as cluster:
        assert cluster["a"].transactions is not None
        async with cluster["b"]._parts.actor_parts.channels.make(cluster.address("a")) as channel:
            report = await get_progress(channel)
    assert report.raft.last_index > 0
    assert (report.transactions, errors_of(caplog)) == (None, [])


async def test_internal_error_of_the_leader_does_not_count_as_caught_up(running, monkeypatch):
    async with running("ab", "raft", prepare=secured()) as cluster:
        [follower] = cluster.keys() - {cluster.leader()}
        probe = cluster[follower]._parts.features[0]._probe
        assert await probe.leader_log() is not None
        monkeypatch.setattr("orbit_net._orbit_node.node.operator_service.progress_of", lambda *_: 1 / 0)
        assert await probe.leader_log() is None


@pytest.mark.release
@pytest.mark.parametrize("fault", ["half renewed", "missing"])
async def test_running_node_uses_only_the_credentials_that_it_has_loaded(running, tmp_path, caplog, fault):
    site = Site(tmp_path)
    tls = site.for_mtls()
    async with running("ab", "raft", prepare=secured(tls)) as cluster:
        if fault == "missing":
            tls.private_key.unlink()
        else:
            tls.certificate.write_bytes(site.authority.issue().chain)
        for node in cluster.values():
            node.register(Stored)
            assert node.transactions is not None
        await anyio.sleep(5)
        assert await cluster["a"].actors.actor(Stored, 1).add() == 1
        assert [one.name for one in (await peer_statuses(cluster["a"]._parts)).values()] == ["ACTIVE"]
        await cluster["a"].drain()
    assert errors_of(caplog) == []


@dataclass
class Total:
    views: int = 0


class Page(Actor[Total]):
    unsaved = 0

    async def view(self) -> int:
        self.unsaved += 1
        return self.state.views + self.unsaved

    async def on_deactivate(self) -> None:
        self.state.views += self.unsaved


@pytest.mark.release
async def test_removed_node_saves_its_actors_and_is_denied_once_it_has_left(running):
    async with running("abc", "raft", prepare=secured()) as cluster:
        for node in cluster.values():
            node.register(Page)
        await anyio.sleep(2)
        stays = cluster[cluster.leader()]
        assert [await stays.actors.actor(Page, key).view() for key in range(9)] == [1] * 9
        goes = max((node for node in cluster.values() if node is not stays), key=lambda node: len(node.actors.actors))
        channels = goes._parts.actor_parts.channels
        await stays.raft.remove_node(goes.node_id)
        await goes.drain()
        assert [await stays.actors.actor(Page, key).view() for key in range(9)] == [2] * 9
        await within(15, lambda: not stays._parts.directory.knows(goes.node_id))
        for channel in (channels.make(stays.address), Channel(stays.address)):
            async with channel:
                with pytest.raises(RpcError, match=r"PERMISSION_DENIED|UNAUTHENTICATED"):
                    await KvStub(channel).range(RangeRequest(key=b"\0", range_end=b"\0"))
