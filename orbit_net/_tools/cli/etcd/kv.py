"""``orbit-net kv``: read, write and watch keys in the cluster's key space or in etcd, like etcdctl."""

import re
import shlex
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, Any, Final

import anyio
import typer

from orbit_net._orbit_node.etcd.client import end_of
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.encoding import argument_bytes, input_lines
from orbit_net._tools.cli.etcd.output import print_json, print_pair, print_pairs
from orbit_net._tools.cli.etcd.session import ClusterTarget, any_member
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.option import option
from orbit_net._tools.cli.parameters import Json
from orbit_net.proto.etcdserverpb import (
    Compare,
    CompareCompareResult,
    CompareCompareTarget,
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeRequestSortOrder,
    RangeRequestSortTarget,
    RangeResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)
from orbit_net.proto.etcdserverpb.services import KvStub, WatchStub

app = typer.Typer(no_args_is_help=True, help="Read, write and watch the keys of a cluster or of etcd.")

Key = Annotated[str, typer.Argument(metavar="KEY", show_default=False)]
"""The type of the parameter ``name``; the connection has a ``key`` of its own."""
_NEEDS: Final = (
    "get, put and del need a key space or an EmbeddedNode whose state_machine is a KeyValueStore; txn and watch need "
    "the key space of an OrbitNode, a KeyspaceServer or etcd"
)
_COMPARE: Final = re.compile(r'(\w+)\((?:"((?:[^"\\]|\\.)*)"|([^()"]+))\)\s*(=|!=|<|>)\s*(?:"((?:[^"\\]|\\.)*)"|(\S+))')
_RESULTS: Final = {
    "=": CompareCompareResult.EQUAL,
    "!=": CompareCompareResult.NOT_EQUAL,
    "<": CompareCompareResult.LESS,
    ">": CompareCompareResult.GREATER,
}
_COMPARED: Final = {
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


class Order(StrEnum):
    """The sort order of keys."""

    ASCEND = "ascend"
    DESCEND = "descend"


class SortBy(StrEnum):
    """The field that keys are sorted by."""

    KEY = "key"
    VERSION = "version"
    CREATE = "create"
    MODIFY = "modify"
    VALUE = "value"


_TARGETS = dict(zip(SortBy, RangeRequestSortTarget, strict=True))


@dataclass(frozen=True, slots=True, kw_only=True)
class RangeOptions:
    """The options that select a key range."""

    prefix: bool = option(False, "all keys that begin with KEY")
    from_key: bool = option(False, "all keys from KEY on")

    def bounds(self, key: str) -> tuple[bytes, bytes]:
        """Return the first key and the ``range_end``."""
        if self.prefix and self.from_key:
            raise CommandError("--prefix and --from-key contradict each other", 2)
        start = argument_bytes(key)
        if self.from_key or (self.prefix and not start):
            return start or b"\0", b"\0"
        return start, end_of(start) if self.prefix else b""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadOptions:
    """The options of ``kv get``."""

    rev: int = option(0, "read the keys at this revision", metavar="REVISION")
    limit: int = option(0, "maximum number of keys", metavar="NUMBER")
    order: Order | None = option(None, "ascend or descend", metavar="ORDER")
    sort_by: SortBy = option(SortBy.KEY, "key, version, create, modify or value", metavar="WHAT")
    serializable: bool = option(False, "serializable read from this member only, which may be stale")
    keys_only: bool = option(False, "print only the keys")
    print_value_only: bool = option(False, "print only the values")
    count_only: bool = option(False, "print only the number of keys")


@app.command()
def get(
    target: ClusterTarget,
    name: Key,
    *,
    span: RangeOptions,
    reading: ReadOptions,
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Print keys and their values, each on a line of its own.

    Example::

        orbit-net kv get --plaintext localhost:50051 greeting
        orbit-net kv get --plaintext localhost:50051 /orbit/ --prefix --keys-only
    """
    order = RangeRequestSortOrder.NONE if reading.order is None else RangeRequestSortOrder[reading.order.name]
    start, end = span.bounds(name)
    request = RangeRequest(
        key=start,
        range_end=end,
        revision=reading.rev,
        limit=reading.limit,
        sort_order=order,
        sort_target=_TARGETS[reading.sort_by],
        serializable=reading.serializable,
        keys_only=reading.keys_only,
        count_only=reading.count_only,
    )
    answer: RangeResponse = anyio.run(_ask, "range", target, request, connection)
    if json:
        print_json(answer)
    elif reading.count_only:
        print(answer.count)
    else:
        for pair in answer.kvs:
            print_pair(pair, key=not reading.print_value_only)


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteOptions:
    """The options of ``kv put``."""

    lease: str | None = option(None, "the ID of the lease to attach the key to", metavar="HEX")
    prev_kv: bool = option(False, "print the previous key and value")
    ignore_value: bool = option(False, "keep the value")
    ignore_lease: bool = option(False, "keep the lease")


@app.command()
def put(
    target: ClusterTarget,
    name: Key,
    value: Annotated[str | None, typer.Argument(metavar="[VALUE]", show_default=False)] = None,
    *,
    writing: WriteOptions,
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Write a key. Without VALUE, the value is read from standard input. For an EmbeddedNode it is JSON.

    Example::

        orbit-net kv put --plaintext localhost:50051 greeting 'Hello, Ada'
        orbit-net kv put --plaintext localhost:50051 picture < picture.png
    """
    data = b"" if value is None else argument_bytes(value)
    if value is None and not writing.ignore_value:
        data = sys.stdin.buffer.read()
    try:
        lease = int(writing.lease or "0", 16)
    except ValueError:
        raise CommandError(f"--lease must be hexadecimal, not {writing.lease!r}", 2) from None
    request = PutRequest(
        key=argument_bytes(name),
        value=data,
        lease=lease,
        prev_kv=writing.prev_kv,
        ignore_value=writing.ignore_value,
        ignore_lease=writing.ignore_lease,
    )
    answer: PutResponse = anyio.run(_ask, "put", target, request, connection)
    print_json(answer) if json else _print_put(answer)


@app.command("del")
def delete(
    target: ClusterTarget,
    name: Key,
    *,
    span: RangeOptions,
    prev_kv: Annotated[bool, typer.Option("--prev-kv", help="print the deleted keys and values")] = False,
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Delete keys, and print how many there were.

    Example::

        orbit-net kv del --plaintext localhost:50051 greeting --prev-kv
    """
    start, end = span.bounds(name)
    request = DeleteRangeRequest(key=start, range_end=end, prev_kv=prev_kv)
    answer: DeleteRangeResponse = anyio.run(_ask, "delete_range", target, request, connection)
    print_json(answer) if json else _print_deleted(answer)


@app.command()
def txn(target: ClusterTarget, *, connection: ConnectionOptions, json: Json = False) -> None:
    r"""Run a transaction: several operations, atomically, depending on conditions.

    Standard input has three blocks separated by empty lines: the conditions, the operations if all hold, and the
    operations otherwise. The exit status is 0 in both cases.

    Example::

        printf 'version("job") = 0\\n\\nput job ada\\n\\nget job\\n' | orbit-net kv txn --plaintext localhost:50051
    """
    answer: TxnResponse = anyio.run(_ask, "txn", target, read_txn(input_lines()), connection)
    if json:
        print_json(answer)
        return
    print("SUCCESS" if answer.succeeded else "FAILURE")
    for response in answer.responses:
        print()
        if response.response_put is not None:
            _print_put(response.response_put)
        elif response.response_delete_range is not None:
            _print_deleted(response.response_delete_range)
        elif response.response_range is not None:
            print_pairs(response.response_range.kvs)


@app.command()
def watch(
    target: ClusterTarget,
    name: Key,
    *,
    span: RangeOptions,
    rev: Annotated[int, typer.Option(metavar="REVISION", help="start at this revision", show_default=False)] = 0,
    prev_kv: Annotated[bool, typer.Option("--prev-kv", help="also print the previous values")] = False,
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Print changes to keys until interrupted.

    Example::

        orbit-net kv watch --plaintext localhost:50051 /orbit/ --prefix
    """
    start, end = span.bounds(name)
    wanted = WatchCreateRequest(key=start, range_end=end, start_revision=rev, prev_kv=prev_kv)
    anyio.run(_watch, target, wanted, connection, json)


async def _ask(method: str, target: str, request: Any, connection: ConnectionOptions) -> Any:
    async with any_member(target, connection, needs=_NEEDS) as channel:
        return await getattr(KvStub(channel, **connection.for_calls()), method)(request)


async def _watch(target: str, wanted: WatchCreateRequest, connection: ConnectionOptions, json: bool) -> None:
    async with any_member(target, connection, needs=_NEEDS) as channel:
        options = connection.for_calls()
        # Without this, a watch on a partitioned member would stay silent instead of failing.
        options["metadata"] = [*(options["metadata"] or ()), ("hasleader", "true")]
        async with WatchStub(channel, **options).watch() as stream:
            await stream.send_message(WatchRequest(create_request=wanted))
            async for response in stream:
                if response.canceled:
                    compacted = f"the history before revision {response.compact_revision} has been compacted"
                    raise CommandError(response.cancel_reason or compacted)
                if response.events:
                    print_json(response) if json else _print_events(response)


def _print_events(response: WatchResponse) -> None:
    for event in response.events:
        print(event.type.name)
        print_pairs(pair for pair in (event.prev_kv, event.kv) if pair is not None)


def _print_put(answer: PutResponse) -> None:
    print("OK")
    if answer.prev_kv is not None:
        print_pair(answer.prev_kv)


def _print_deleted(answer: DeleteRangeResponse) -> None:
    print(answer.deleted)
    print_pairs(answer.prev_kvs)


def read_txn(lines: Iterable[str]) -> TxnRequest:
    """Parse a transaction. Raises :class:`CommandError` with the invalid line."""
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
    if found is None or found[1] not in _COMPARED:
        raise CommandError(
            f"""invalid condition {line!r}: expected value("key") = "text", or version, create, mod, lease""", 2
        )
    target, field = _COMPARED[found[1]]
    key, text = _unquoted(found[2], found[3]), _unquoted(found[5], found[6])
    wanted: Any = text.encode()
    if field != "value":
        try:
            wanted = int(text, 16 if field == "lease" else 10)
        except ValueError:
            raise CommandError(f"the condition {line!r} needs a number, not {text!r}", 2) from None
    return Compare(result=_RESULTS[found[4]], target=target, key=key.encode(), **{field: wanted})


def _unquoted(quoted: str | None, bare: str | None) -> str:
    return re.sub(r"\\(.)", r"\1", quoted) if quoted is not None else (bare or "").strip()


def _operation(line: str) -> RequestOp:
    try:
        words = shlex.split(line)
    except ValueError as error:
        raise CommandError(f"invalid operation {line!r}: {error}", 2) from None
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
    raise CommandError(
        f"invalid operation {line!r}: expected put KEY VALUE, get KEY [--prefix] or del KEY [--prefix]", 2
    )
