"""A certificate provider, which may block, reports whether it runs in the thread of the event loop.

Changed in 0.5.0: On an event loop, the first call of a TLS provider
0.4.0: holds the loop
now: in a thread
"""

import threading

import anyio

from orbit_net.client import Channel, TlsConfig


def provider():
    print("holds the loop" if threading.current_thread() is threading.main_thread() else "in a thread")


async def main():
    async with Channel("127.0.0.1:1", tls=TlsConfig(provider=provider)):
        pass


anyio.run(main)
