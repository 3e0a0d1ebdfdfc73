"""etcdctl works with our cluster: leases, locks, elections, and what operators do."""

import re
import subprocess
from contextlib import suppress

import anyio
import pytest
from anyio import to_thread

from support.etcdctl import BINARY, etcdctl, needs_etcdctl
from support.keyspace_members import members

pytestmark = [pytest.mark.anyio, needs_etcdctl, pytest.mark.slow]


async def ask(asked, *arguments):
    """Run it in a thread, since the members live in this process; return what it has printed."""
    endpoints = ",".join(member.endpoint for member in asked) if isinstance(asked, list) else asked.endpoint
    status, printed, errors = await to_thread.run_sync(etcdctl, endpoints, *arguments)
    assert status == 0, errors
    return printed


async def test_etcdctl_can_grant_list_renew_and_revoke_leases():
    async with members(3) as servers:
        granted = await ask(servers[1], "lease", "grant", "60")
        [lease] = re.findall(r"lease (\w+) granted with TTL\(60s\)", granted)
        await ask(servers[2], "put", "a", "1", f"--lease={lease}")
        assert await ask(servers[0], "lease", "list") == f"found 1 leases\n{lease}\n"
        assert (
            await ask(servers[2], "lease", "keep-alive", "--once", lease) == f"lease {lease} keepalived with TTL(60)\n"
        )
        left = await ask(servers[1], "lease", "timetolive", "--keys", lease)
        assert left.endswith("attached keys([a])\n")
        assert await ask(servers[1], "lease", "revoke", lease) == f"lease {lease} revoked\n"
        assert await ask(servers[2], "get", "a") == ""


async def test_etcdctl_maintenance_and_member_commands_work_against_the_keyspace(tmp_path):
    async with members(3, newcomers=1) as servers:
        status = (await ask(servers[:3], "endpoint", "status")).splitlines()
        assert sorted(line.split(", ")[4] for line in status) == ["false", "false", "true"]
        assert "unhealthy" not in await ask(servers[:3], "endpoint", "health")
        for value in "123":
            await ask(servers[0], "put", "a", value)
        assert await ask(servers[1], "compaction", "3") == "compacted revision 3\n"
        refused = await to_thread.run_sync(etcdctl, servers[1].endpoint, "get", "a", "--rev=2")
        assert refused[2] == ["Error: etcdserver: mvcc: required revision has been compacted"]
        assert "Finished" in await ask(servers[0], "defrag")
        assert await ask(servers[0], "alarm", "list") == ""
        assert "saved" in await ask(servers[0], "snapshot", "save", str(tmp_path / "saved"))
        assert "added" in await ask(servers[1], "member", "add", "m3", f"--peer-urls=http://{servers[3].endpoint}")
        listed = (await ask(servers[3], "member", "list")).splitlines()
        assert [line.split(", ")[2] for line in listed] == ["m0", "m1", "m2", "m3"]
        assert "removed" in await ask(servers[1], "member", "remove", listed[3].split(",")[0])


async def test_etcdctl_lock_has_one_holder_at_a_time():
    async with members(3) as servers:
        running, most, ended = 0, 0, 0

        async def hold(server):
            nonlocal running, most, ended
            command = [BINARY, f"--endpoints={server.endpoint}", "lock", "job"]
            async with await anyio.open_process(command, env={"ETCDCTL_API": "3"}, stdin=subprocess.DEVNULL) as process:
                await process.stdout.receive()
                running += 1
                most = max(most, running)
                await anyio.sleep(0.05)  # long enough for another one to come in, if it could
                running -= 1
                ended += 1
                process.terminate()
                with suppress(anyio.EndOfStream):
                    await process.stdout.receive()

        async with anyio.create_task_group() as tasks:
            for server in (*servers, *servers):
                tasks.start_soon(hold, server)
        assert (most, ended) == (1, 6)
