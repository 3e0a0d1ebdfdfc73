"""The table ``orbit_hosts``, in which a node with a shared log keeps what others keep in ``.hosts.json``.

Each node has one row, whose ``record`` is the text of that file, with its format number. The table is created with the
first record, so only the peers of a node with built-in participants have it. Needs the extra ``postgres``.
"""

from __future__ import annotations

import json
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.strict_json import read_json
from orbit_net._transports.common.postgres import row_security
from orbit_net._transports.transactions.replicas.requests import backends_of, transact
from orbit_net._transports.transactions.replicas.schema import LOCK_TABLES
from orbit_net._transports.transactions.storage.hosts import decode_hosts, encode_hosts
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from orbit_net._transports.transactions.storage.hosts import Host

_FORMAT: Final = 1
_PRIVILEGES: Final = "The role needs SELECT, INSERT and UPDATE on orbit_hosts, and CREATE on the schema to create it"
_FIND: Final = "SELECT 'table' WHERE to_regclass('orbit_hosts') IS NOT NULL"
_CREATE: Final = 'CREATE TABLE IF NOT EXISTS orbit_hosts (node text COLLATE "C" PRIMARY KEY, record text NOT NULL)'
_READ: Final = "SELECT 'record', record FROM orbit_hosts WHERE node = $1"
_SWAP: Final = """
    INSERT INTO orbit_hosts AS old VALUES ($1, $2)
    ON CONFLICT (node) DO UPDATE SET record = $2 WHERE old.record IN ($2, $3) RETURNING 'written'
"""


class HostsTable:
    """The row of ``node``. Each method blocks, has a connection of its own, and raises :class:`StorageError`."""

    def __init__(self, url: str, node: str) -> None:
        self._name, self._backends = backends_of(url)
        self._node = node
        self._last_read = ""

    def read(self) -> dict[str, Host]:
        """Return the entries by node ID. There are none without the row."""
        rows = []
        with self._connected() as run:
            if run((_FIND,)):
                check = row_security.choose_check(lambda sql: run((sql,)), "orbit_hosts")
                rows = run((_READ, self._node), *((sql,) for sql in check))
        self._last_read = rows[0][1] if rows else ""
        return self._decode(self._last_read) if rows else {}

    def _decode(self, text: str) -> dict[str, Host]:
        source = f"orbit_hosts in {self._name}"
        try:
            content = read_json(text)
            if content["format"] == _FORMAT and isinstance(content["value"], dict):
                return decode_hosts(content["value"], source)
        except (ValueError, LookupError, TypeError) as error:
            raise StorageError(f"failed to read {source}: {error}") from error
        raise StorageError(
            f"{source} has an unknown format; if a newer version of orbit_net wrote it, use that version"
        )

    def write(self, hosts: Mapping[str, Host]) -> None:
        """Replace the entries, unless another replica has changed them since :meth:`read`."""
        text = json.dumps({"format": _FORMAT, "value": encode_hosts(hosts)})
        with self._connected() as run:
            if not run((_FIND,)):
                run((LOCK_TABLES,), (_CREATE,))
            if not run((_SWAP, self._node, text, self._last_read)):
                raise StorageError(f"another replica has just changed orbit_hosts in {self._name}")

    @contextmanager
    def _connected(self) -> Iterator[Callable[..., list[Any]]]:
        """Yield a function that runs statements as one transaction."""
        connection = self._backends.connect()
        try:
            yield lambda *statements: transact(connection, self._name, statements, _PRIVILEGES)
        finally:
            self._backends.close(connection)
