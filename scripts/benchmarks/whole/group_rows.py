"""The rows of the benchmark of actor classes, by their labels on the page."""

from __future__ import annotations

from typing import Literal, NamedTuple


class Row(NamedTuple):
    call: str
    """The name of a call in ``wallets`` or ``orders``, or the arguments of a command."""
    callers: int
    interface: Literal["node", "client", "blocking", "command"]


ROWS = {
    "node: payment, 1 caller": Row("pay", 1, "node"),
    "node: payment, 64 callers": Row("pay", 64, "node"),
    "node: payment, 640 callers": Row("pay", 640, "node"),
    "node: payment with a key, 64 callers": Row("keyed", 64, "node"),
    "node: payment to one wallet, 64 callers": Row("hot", 64, "node"),
    "node: payment to 100 wallets": Row("hundred", 1, "node"),
    "node: read, 64 callers": Row("read", 64, "node"),
    "node: change of a state of 1,000 rows": Row("change items", 1, "node"),
    "node: result of 1,000 rows": Row("read items", 1, "node"),
    "node: reminder, seen by a new watch": Row("remind", 1, "node"),
    "node: scan of 10,000 actors": Row("scan", 1, "node"),
    "node: `get()`": Row("get", 1, "node"),
    "node: last 20 orders, by index": Row("latest", 1, "node"),
    "node: last 20 orders, without index": Row("latest without index", 1, "node"),
    "node: `count()` of 100 orders, by index": Row("count", 1, "node"),
    "node: `load()` of 10,000 orders": Row("load", 1, "node"),
    "client: payment, 1 caller": Row("pay", 1, "client"),
    "client: payment, 64 callers": Row("pay", 64, "client"),
    "client: payment, 640 callers": Row("pay", 640, "client"),
    "client: read, 64 callers": Row("read", 64, "client"),
    "client: result of 1,000 rows": Row("read items", 1, "client"),
    "client: reminder, seen by a new watch": Row("remind", 1, "client"),
    "client: scan of 10,000 actors": Row("scan", 1, "client"),
    "client: `get()`": Row("get", 1, "client"),
    "client: `get()`, 64 callers": Row("get", 64, "client"),
    "client: last 20 orders, by index": Row("latest", 1, "client"),
    "client: last 20 orders, by index, 64 callers": Row("latest", 64, "client"),
    "client: last 20 orders, without index": Row("latest without index", 1, "client"),
    "client: `load()` of 10,000 orders": Row("load", 1, "client"),
    "blocking: payment, 1 thread": Row("pay", 1, "blocking"),
    "blocking: payment, 8 threads": Row("pay", 8, "blocking"),
    "blocking: result of 1,000 rows": Row("read items", 1, "blocking"),
    "blocking: scan of 10,000 actors": Row("scan", 1, "blocking"),
    "blocking: `get()`": Row("get", 1, "blocking"),
    "blocking: last 20 orders, by index": Row("latest", 1, "blocking"),
    "blocking: `load()` of 10,000 orders": Row("load", 1, "blocking"),
    "`orbit-net invoke`": Row("invoke {target} Wallet/payee-0 deposit [1]", 1, "command"),
    "`orbit-net state show`": Row("state show {target} Wallet/stored-0", 1, "command"),
    "`orbit-net state list` of 10,000 actors": Row("state list {target} Wallet --prefix=stored-", 1, "command"),
    "`orbit-net state export` of 10,000 orders": Row("state export {target} --type=Order", 1, "command"),
    "`orbit-net state import` of 10,000 orders": Row("state import {target} {file} --replace", 1, "command"),
}
