"""Records which code each voter has, and moves the leadership to one that can run a call."""

from __future__ import annotations

import logging
from contextlib import suppress
from inspect import getmembers, iscoroutinefunction
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

import anyio

from orbit_net._actors.replicated.rows import CODE
from orbit_net._base.log.escape import quoted
from orbit_net._base.strict_json import read_own_json, write_json
from orbit_net.errors import OrbitError
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._actors.classes.actor_class import ActorClass
    from orbit_net._actors.replicated.protocol import Lack
    from orbit_net._actors.replicated.store import TableStore
    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._transports.raft.node import RaftNode

_log: Final = logging.getLogger("orbit_net.messaging")

_BETWEEN_TRANSFERS: Final = 2.0
"""Seconds, so that calls which need two different voters cannot keep the group from committing."""


class Code(NamedTuple):
    """One voter's class: its schema version, the digest of its schema, and its async methods."""

    version: int
    schema: str
    public: list[str]
    private: list[str]


def _code_of(actor_class: ActorClass, schema: str) -> Code:
    methods = {name for name, _ in getmembers(actor_class.definition.actor_class, iscoroutinefunction)}
    public = actor_class.public_methods
    return Code(actor_class.definition.version, schema, sorted(public), sorted(methods - public))


class VoterCode:
    """The classes of the voters of ``node``'s group, which itself has ``classes``."""

    def __init__(self, node: RaftNode, classes: Mapping[str, ActorClass], tasks: TaskOwner) -> None:
        self._node = node
        self._own = str(node.node_id)
        self._classes = classes
        self._tasks = tasks
        self._transferred_at = -inf
        self._transfers = 0

    async def publish(self, store: TableStore, digests: Mapping[str, str]) -> None:
        """Store this node's row, if it has changed. Raises :class:`StorageError`."""
        row = CODE + self._own
        text = write_json({name: _code_of(each, digests[name]) for name, each in self._classes.items()})
        if self._node.system.table.get(row) != text:
            await store.swap({}, {row: text})

    def of_type(self, actor_type: str) -> dict[str, Code]:
        """Return the code of a class, by each voter that has it."""
        table = self._node.system.table
        found = {}
        for voter in sorted(self._node.started().core.log.membership.voters):
            code = read_own_json(table.get(CODE + voter, "{}"))
            if actor_type in code:
                # A later release may store further fields.
                found[voter] = Code(*code[actor_type][: len(Code._fields)])
        return found

    def has_other_code(self, actor_type: str) -> bool:
        """Return whether a voter has a version of a class that this node lacks."""
        codes = self.of_type(actor_type)
        own = codes.get(self._own) if actor_type in self._classes else None
        return any(code != own for code in codes.values())

    def why_nowhere(self, lack: Lack, *, is_reminder: bool = False) -> str | None:
        """Return why no voter can run a call or a reminder, or None after asking one to become the leader."""
        codes = self.of_type(lack.actor_type)
        with_method = {
            voter: code
            for voter, code in codes.items()
            if lack.method in code.public or (is_reminder and lack.method in ("", *code.private))
        }
        able = [voter for voter, code in with_method.items() if code.version >= lack.version]
        if able:
            others = [voter for voter in able if voter != self._node.started().core.leader]
            self._transfer(others, f"{lack.actor_type}.{lack.method}".rstrip("."))
            return None
        if not codes:
            return f"no voter has the actor class {quoted(lack.actor_type, 200)}: check its spelling, and actors="
        if not with_method:
            methods = ", ".join(sorted({name for code in codes.values() for name in code.public}))
            return f"there is no method {quoted(lack.method, 200)}; {lack.actor_type} has {methods}"
        return f"a state of {lack.actor_type} has schema version {lack.version}, which no voter's class has"

    def _transfer(self, voters: list[str], needed: str) -> None:
        now = anyio.current_time()
        if voters and now - self._transferred_at >= _BETWEEN_TRANSFERS:
            self._transferred_at = now
            self._transfers += 1
            # This node is known to run. Of the others, one may be down, so they take turns.
            target = self._own if self._own in voters else voters[self._transfers % len(voters)]
            _log.info("%s moves the Raft leadership to %s, because the leader cannot run %s", self._own, target, needed)
            self._tasks.start_soon(self._try_transfer, NodeId.parse(target))

    async def _try_transfer(self, target: NodeId) -> None:
        with suppress(OrbitError):  # it is down, and the next refused call tries again
            await self._node.changes.transfer_leadership(target)
