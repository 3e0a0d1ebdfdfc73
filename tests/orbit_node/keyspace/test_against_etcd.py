"""Differential test of the key space against a real etcd: responses, errors and events."""

from random import Random

import pytest

from orbit_net.client import Channel
from support.etcd_requests import Client, Requests
from support.etcd_server import etcd, needs_etcd
from support.keyspace_cluster import keyspace_cluster

pytestmark = [pytest.mark.anyio, needs_etcd]


@pytest.mark.release
@pytest.mark.parametrize("seed", [1, 2, 3])
async def test_keyspace_and_real_etcd_respond_identically_to_random_requests(seed):
    requests = Requests(Random(seed))
    async with keyspace_cluster() as cluster, etcd() as [server], Channel(server.endpoint) as channel:
        ours, real = Client(cluster["a"].channel), Client(channel)
        kinds = set()
        for number in range(1_000):
            method, request = requests.any()
            answer = await real.ask(method, request)
            assert await ours.ask(method, request) == answer, f"{number}: {method} {request}"
            kinds.add((method, answer if isinstance(answer, tuple) else "answered"))
            if isinstance(answer, dict):
                requests.revision = answer.get("header", requests.revision)
        assert len(kinds) > 15, "there were answers and refusals of most kinds"
        versions = cluster["a"].keyspace.versions
        assert versions.compacted > 1
        # What a deletion at the compacted revision itself was, etcd forgets at some time, and we do later.
        starts = [max(1, versions.compacted - 2), *range(versions.compacted + 1, versions.revision + 1, 7)]
        for start in starts:
            for options in ({}, {"prev_kv": True}):
                told = await real.history(start, versions.revision, **options)
                assert await ours.history(start, versions.revision, **options) == told, start
