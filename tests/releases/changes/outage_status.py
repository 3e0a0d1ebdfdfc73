"""A monitor runs ``orbit-net status`` while the only node cannot reach etcd, so that every call fails.

Changed in 0.6.0: `orbit-net status` exits with 1
0.5.0: 0
now: 1
"""

import asyncio
import socket
import sys
from pathlib import Path

from orbit_net.node import NodeConfig, OrbitNode

PROGRAM = Path(sys.executable).with_name("orbit-net")


async def main():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        directory = {"kind": "etcd", "endpoints": [f"127.0.0.1:{closed.getsockname()[1]}"]}
        config = NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0"}, directory=directory)
        async with OrbitNode(config) as node:
            command = ["status", "--plaintext", node.address, "--interval", "0", "--max-time", "2"]
            status = await asyncio.create_subprocess_exec(PROGRAM, *command, stdout=asyncio.subprocess.DEVNULL)
            print(await status.wait())


asyncio.run(main())
