"""Parses the input of ``orbit-net kv txn``, in etcdctl's format: conditions, success and failure operations."""

from __future__ import annotations

import re
import shlex
from typing import TYPE_CHECKING, Any, Final

from orbit_net._cluster.directory.etcd.client import end_of
from orbit_net._tools.cli.failure import Failure
from orbit_net.proto.etcdserverpb import (
    Compare,
    CompareCompareResult,
    CompareCompareTarget,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)

if TYPE_CHECKING:
    from collections.abc import Iterable


_COMPARE: Final = re.compile(r'(\w+)\((?:"((?:[^"\\]|\\.)*)"|([^()"]+))\)\s*(=|!=|<|>)\s*(?:"((?:[^"\\]|\\.)*)"|(\S+))')
_RESULTS: Final = {
    "=": CompareCompareResult.EQUAL,
    "!=": CompareCompareResult.NOT_EQUAL,
    "<": CompareCompareResult.LESS,
    ">": CompareCompareResult.GREATER,
}
_TARGETS: Final = {
    "value": (CompareCompareTarget.VALUE, "value"),
    "val": (CompareCompareTarget.VALUE, "value"),
    "version": (CompareCompareTarget.VERSION, "version"),
    "ver": (CompareCompareTarget.VERSION, "version"),
    "create": (CompareCompareTarget.CREATE, "create_revision"),
    "c": (CompareCompareTarget.CREATE, "create_revision"),
    "mod": (CompareCompareTarget.MOD, "mod_revision"),
    "m": (CompareCompareTarget.MOD, "mod_revision"),
    "lease": (CompareCompareTarget.LEASE, "lease"),
}


def read_txn(lines: Iterable[str]) -> TxnRequest:
    """Parse a transaction. Raises :class:`Failure` with the invalid line."""
    parts: list[list[str]] = [[], [], []]
    number = 0
    for line in map(str.strip, lines):
        if line:
            parts[number].append(line)
        elif number == 2:
            break
        else:
            number += 1
    return TxnRequest(
        compare=[_compare(line) for line in parts[0]],
        success=[_operation(line) for line in parts[1]],
        failure=[_operation(line) for line in parts[2]],
    )


def _compare(line: str) -> Compare:
    found = _COMPARE.fullmatch(line)
    if found is None or found[1] not in _TARGETS:
        raise Failure(
            f"""invalid condition {line!r}: expected value("key") = "text", or version, create, mod, lease""", 2
        )
    target, field = _TARGETS[found[1]]
    key, text = _unquoted(found[2], found[3]), _unquoted(found[5], found[6])
    wanted: Any = text.encode()
    if field != "value":
        try:
            wanted = int(text, 16 if field == "lease" else 10)
        except ValueError:
            raise Failure(f"the condition {line!r} needs a number, not {text!r}", 2) from None
    return Compare(result=_RESULTS[found[4]], target=target, key=key.encode(), **{field: wanted})


def _unquoted(quoted: str | None, bare: str | None) -> str:
    return re.sub(r"\\(.)", r"\1", quoted) if quoted is not None else (bare or "").strip()


def _operation(line: str) -> RequestOp:
    try:
        words = shlex.split(line)
    except ValueError as error:
        raise Failure(f"invalid operation {line!r}: {error}", 2) from None
    prefix = "--prefix" in words
    match [word for word in words if word != "--prefix"]:
        case ["put", key, value] if not prefix:
            return RequestOp(request_put=PutRequest(key=key.encode(), value=value.encode()))
        case ["get", key]:
            end = end_of(key.encode()) if prefix else b""
            return RequestOp(request_range=RangeRequest(key=key.encode(), range_end=end))
        case ["del", key]:
            end = end_of(key.encode()) if prefix else b""
            return RequestOp(request_delete_range=DeleteRangeRequest(key=key.encode(), range_end=end))
    raise Failure(f"invalid operation {line!r}: expected put KEY VALUE, get KEY [--prefix] or del KEY [--prefix]", 2)
