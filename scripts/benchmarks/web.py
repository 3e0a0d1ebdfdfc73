"""The peers and workloads of unary JSON calls with the Connect protocol."""

from __future__ import annotations

import json
import re
import tempfile
from dataclasses import replace
from functools import partial
from typing import Any

import anyio

from .echo import UNARY
from .peers import Peer, ours
from .workloads import Workload, WrongEcho


async def _h2load(connection: Any, payload: bytes, calls: int, *, in_flight: int) -> list[int]:
    protocol, address = connection.split()
    # HTTP/1.1 needs a connection for each call in flight.
    counts = ["-n", str(calls), "-m" if protocol == "h2c" else "-c", str(min(in_flight, calls))]
    with tempfile.NamedTemporaryFile() as body:
        body.write(payload)
        body.flush()
        options = ["-p", protocol, *counts, "-H", "content-type: application/json", "-d", body.name]
        ran = await anyio.run_process(["h2load", *options, f"http://{address}{UNARY}"])
    received = re.search(rb"status codes: (\d+) 2xx.*\((\d+)\) data", ran.stdout, re.DOTALL)
    if received is None or (int(received[1]), int(received[2])) != (calls, calls * len(payload)):
        raise WrongEcho(ran.stdout.decode())
    return []


def _json() -> bytes:
    return json.dumps({"name": "n" * 39, "root": "r" * 40}, separators=(",", ":")).encode()


WORKLOADS = (
    Workload("json", "unary, 16 in flight", "call", partial(_h2load, in_flight=16), make=_json),
    Workload("json-1", "unary, one at a time", "call", partial(_h2load, in_flight=1), make=_json),
)
OURS = (
    *ours("web:HTTP1", ", JSON, HTTP/1.1", programs=("h2load",)),
    *ours("web:HTTP2", ", JSON, HTTP/2", programs=("h2load",)),
)
_H11 = Peer(
    "connectrpc/uvicorn, h11", "web:H11", "asyncio", ("connectrpc", "uvicorn"), "connectrpc", programs=("h2load",)
)
THEIRS = (
    _H11,
    replace(
        _H11,
        name="connectrpc/uvicorn, httptools, uvloop",
        module="web:HTTPTOOLS",
        packages=(*_H11.packages, "httptools", "uvloop"),
    ),
)
