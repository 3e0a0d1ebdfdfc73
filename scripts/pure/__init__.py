"""Proves that orbit_net runs without compiled code (``make pure``).

Checks that the environment of ``make test`` holds no compiled code. Then installs the wheel with the extras cli and
trio into a new environment, from pure wheels only, and runs the README's hello there. Last, a server process and a
client process exchange calls over loopback TCP, on asyncio and on trio. Each fails if it has loaded a compiled module
that is not Python's own.
"""
