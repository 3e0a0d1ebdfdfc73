"""TLS and large messages under blockbuster, which raises an error for a blocking call on asyncio's event loop."""

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import asyncio, os, sys
from blockbuster import blockbuster_ctx
from orbit_net.client import Channel, TlsConfig, TlsMaterial
from orbit_net.server import Server
from support.batches import Batches, echo, rows
from support.certificates import Site
from support.echo import Echo, EchoStub, RawCodec

site = Site(sys.argv[1])
os.environ["SSL_CERT_FILE"] = str(site.ca)
provider = lambda: TlsMaterial(ca=site.ca.read_bytes())
in_memory = {"certificate": site.server.chain, "private_key": site.server.key_pem(), "ca": site.authority.pem}
PAIRS = [
    (site.for_server(), TlsConfig()),
    (site.for_mtls(), site.with_certificate()),
    (site.for_server(provider=provider, client_verification="none"), TlsConfig(provider=provider, poll_interval=0)),
    (TlsConfig(**in_memory, client_verification="none"), TlsConfig(**in_memory)),
]

LARGE = rows(20_000)

async def main():
    async with Server([Batches()]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel:
            assert await echo(channel, LARGE) == LARGE
    for server_tls, client_tls in PAIRS:
        async with Server([Echo()], codec=RawCodec(), tls=server_tls) as server:
            [target] = await server.listen("127.0.0.1:0")
            async with Channel(target, codec=RawCodec(), tls=client_tls) as channel:
                assert await EchoStub(channel).unary(b"ok") == b"ok"

with blockbuster_ctx():
    asyncio.run(main())
"""


@pytest.mark.release
@pytest.mark.once
def test_tls_and_large_messages_pass_under_blockbuster(tmp_path):
    pytest.importorskip("blockbuster")
    command = [sys.executable, "-c", PROGRAM, tmp_path]
    done = subprocess.run(command, cwd=Path(__file__).parents[1], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
