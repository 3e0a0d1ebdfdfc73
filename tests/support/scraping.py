"""Scraping and parsing of a Prometheus metrics endpoint."""

import anyio
from prometheus_client.parser import text_string_to_metric_families

from support.timeouts import HANG

__all__ = ["samples", "scrape"]


async def scrape(address):
    """Return the samples at ``address``, as ``{name: {frozenset of labels: value}}``."""
    host, port = address.rsplit(":", 1)
    with anyio.fail_after(HANG):
        async with await anyio.connect_tcp(host, int(port)) as stream:
            await stream.send(b"GET /metrics HTTP/1.1\r\nHost: here\r\n\r\n")
            answer = b"".join([part async for part in stream])
    head, _, body = answer.partition(b"\r\n\r\n")
    assert b"Content-Type: text/plain; version=0.0.4; charset=utf-8" in head
    return samples(body.decode())


def samples(text):
    """Parse a metrics page, rejecting duplicate metrics."""
    found, families = {}, []
    for family in text_string_to_metric_families(text):
        families.append(family.name)
        for sample in family.samples:
            found.setdefault(sample.name, {})[frozenset(sample.labels.items())] = sample.value
    assert len(families) == len(set(families))
    return found
