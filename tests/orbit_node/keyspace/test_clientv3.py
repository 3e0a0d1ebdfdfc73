"""The recipes of etcd's Go client work against three nodes."""

import anyio
import pytest

from support.go_programs import go_program
from support.keyspace_members import members

pytestmark = [pytest.mark.anyio, pytest.mark.release, pytest.mark.timeout(900)]


async def test_go_client_stm_mutex_and_election_lose_no_update():
    """With each recipe, two clients on each node increment one counter ten times each."""
    program = go_program("clientv3")
    async with members(3) as servers:
        for recipe in ("stm", "mutex", "election"):
            done = await anyio.run_process([program, recipe, *(server.endpoint for server in servers)], check=False)
            assert (done.returncode, done.stdout) == (0, b"60 of 60\n"), (recipe, done.stderr.decode())
