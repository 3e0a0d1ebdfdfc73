"""The rows of the benchmark of ``EmbeddedNode``, by their labels on the page."""

from __future__ import annotations

from typing import Literal, NamedTuple


class Row(NamedTuple):
    call: str
    """The name of a call in ``embedded_orbit``."""
    callers: int
    caller: Literal["leader", "follower", "a"] = "leader"
    """The node that has the callers. ``a`` hosts the *own* actors."""


ROWS = {
    "transfer, replicated, 1 caller": Row("replicated", 1),
    "transfer, replicated, 64 callers": Row("replicated", 64),
    "the same on a follower": Row("replicated", 64, "follower"),
    "the same with idempotency keys": Row("keyed", 64),
    "the same into one hot account": Row("hot", 64),
    "100 replicated actors, 1 caller": Row("hundred replicated", 1),
    "snapshot of 2 replicated actors, 64 callers": Row("snapshot replicated", 64),
    "a replicated and a hosted actor, 64 callers": Row("mixed", 64, "a"),
    "transfer between two hosts, 1 caller": Row("hosted", 1, "a"),
    "transfer between two hosts, 64 callers": Row("hosted", 64, "a"),
    "one own actor, 64 callers": Row("own", 64, "a"),
    "100 hosted actors, 1 caller": Row("hundred hosted", 1, "a"),
    "a hosted state of 1,000 rows, 1 caller": Row("table", 1, "a"),
    "snapshot of a hosted actor, 64 callers": Row("snapshot hosted", 64, "a"),
    "`put`, 1 caller": Row("put", 1),
    "`put`, 64 callers": Row("put", 64),
    "`put` of 1,000 rows, 1 caller": Row("put rows", 1),
    "`get`, 1 caller": Row("get", 1),
    "`get`, 64 callers": Row("get", 64),
    "`get` of 1,000 rows, 1 caller": Row("get rows", 1),
    "`increment`, 64 callers": Row("increment", 64),
    "`lock` and its release, 64 names": Row("lock", 64),
    "invocation, 1 caller": Row("invoke", 1, "a"),
    "invocation, 64 callers": Row("invoke", 64, "a"),
    "invocation with 1,000 rows, 1 caller": Row("invoke rows", 1, "a"),
}
