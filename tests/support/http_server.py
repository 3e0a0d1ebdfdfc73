"""An HTTP/1.1 server that answers with scripted bytes."""

import re
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

import anyio
from anyio.abc import SocketAttribute
from anyio.streams.buffered import BufferedByteReceiveStream


def response(body=b"", content_type="application/proto", status=200, **headers):
    fields = {"content_type": content_type, "content_length": len(body), **headers}
    lines = [f"{name.replace('_', '-')}: {value}\r\n" for name, value in fields.items() if value is not None]
    return f"HTTP/1.1 {status} Reason\r\n{''.join(lines)}\r\n".encode() + body


def envelope(data, flags=0):
    return bytes([flags]) + len(data).to_bytes(4) + data


@asynccontextmanager
async def scripted(*answers, close=False):
    """Answer the requests in order, and repeat the last answer. ``close`` ends each connection after one.

    Yields the ``url``, the request ``heads`` and ``bodies``, the accepted ``streams``, and the numbers ``answered``
    and ``closed``.
    """
    seen = SimpleNamespace(heads=[], bodies=[], streams=[], answered=0, closed=0)

    async def serve(stream):
        seen.streams.append(stream)
        reader = BufferedByteReceiveStream(stream)
        async with stream:
            with suppress(anyio.IncompleteRead, anyio.BrokenResourceError):
                while True:
                    head = (await reader.receive_until(b"\r\n\r\n", 65_536)).decode()
                    length = re.search(r"content-length: (\d+)", head)
                    seen.bodies.append(await reader.receive_exactly(int(length[1]) if length else 0))
                    seen.heads.append(head.split("\r\n"))
                    await stream.send(answers[min(len(seen.heads), len(answers)) - 1])
                    seen.answered += 1
                    if close:
                        break
        seen.closed += 1

    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tasks:
        seen.url = f"http://127.0.0.1:{listener.extra(SocketAttribute.local_port)}"
        tasks.start_soon(listener.serve, serve)
        yield seen
        tasks.cancel_scope.cancel()
