"""Simulated clients that invoke actors through random nodes and record the results."""

from __future__ import annotations

import math
from dataclasses import dataclass

import anyio

from orbit_net.errors import InvocationFailed, OrbitError, Overloaded
from support.simulation.actors.account import BEYOND, ELSEWHERE, Account
from support.simulation.actors.variant import DRIFT
from support.simulation.violation import InvariantViolation

__all__ = ["COMES_BACK", "WORKING_SET", "Clients", "Operation"]

WORKING_SET = 4
"""The number of actors that the clients call at one time."""
_WINDOW = 30.0
"""Seconds after which they turn to new actors, so that no list gets long."""
_PACES = (0.0, 0.0, 0.0, 0.05, 0.05, 0.3, 0.3, 0.8, 0.8, 3.0)
"""Seconds that a method takes."""
_SLACK = 0.5
"""Seconds by which an answer may be later than its client's time."""


_UNTOUCHED = ("was not executed", "before the invocation was sent;")
"""Error texts of an invocation that definitely did not run."""
_DOUBT = "may have been executed"
"""Error text of an invocation with unknown outcome."""
COMES_BACK = "is itself waiting for this call"
"""Error text of a call cycle."""


@dataclass
class Operation:
    """A client operation, timed in simulation time. ``outcome`` is a value, an error, or None while pending.

    The client cancels after ``patience`` seconds, regardless of ``timeout``.
    """

    number: int
    kind: str
    key: str
    timeout: float
    called: float
    patience: float
    returned: float | None = None
    outcome: object = None

    @property
    def ends(self):
        """The latest time at which the client stops waiting. Nodes measure a timeout on clocks that may be slow."""
        return self.called + min(self.timeout, self.patience) / (1 - DRIFT)


class Clients:
    """One operation every ``every`` seconds on average, until :meth:`end`."""

    def __init__(self, cluster, every):
        self._cluster = cluster
        self._world = cluster.world
        self._random = cluster.world.random
        self._every = every
        self._over = False
        self._number = 0
        self.operations = {}
        self.answered = self.failed = 0
        self._next()

    def _next(self):
        if not self._over:
            self._world.after(self._random.expovariate(1 / self._every), self._ask)

    def end(self):
        """Stop issuing operations."""
        self._over = True

    def _ask(self):
        self._next()
        kind = self._random.choice(["write", "write", "write", "put", "put", "read", "chain", "circle"])
        self.ask_somewhere(kind, self.key(), self._random.choice(_PACES))

    def ask_somewhere(self, kind, key, seconds):
        """Start an operation on a running node, if there is one and the clients have not stopped."""
        members = [member for member in self._cluster.members.values() if member.runs]
        if members and not self._over:
            self.ask(self._random.choice(members), kind, key=key, seconds=seconds)

    def key(self):
        """Return the key of an actor in the current working set."""
        return f"{int(self._world.now // _WINDOW)}.{self._random.randrange(WORKING_SET)}"

    def ask(self, member, kind, *, key=None, timeout=None, seconds=0.0, patience=math.inf):
        """Start an operation and return its record."""
        random = self._random
        self._number += 1
        timeout = random.choice([0.3, 3.0, 10.0, 10.0]) if timeout is None else timeout
        operation = Operation(self._number, kind, key or self.key(), timeout, self._world.now, patience)
        self.operations[operation.number] = operation
        member.host.spawn(self._run, member, operation, seconds)
        return operation

    # --- one operation ---------------------------------------------------------------------------

    async def _run(self, member, operation, seconds):
        began = anyio.current_time()
        self._world.say(f"{member.host.name}: asks", operation)
        ledger, ref = self._cluster.ledger, member.node.ref("Account", operation.key, timeout=operation.timeout)
        kept = frozenset(ledger.kept.get(ref.reference, ()))
        value = None
        try:
            with anyio.move_on_after(operation.patience):
                value = await self._invoke(member, operation, seconds)
        except OrbitError as error:
            self.failed += 1
            operation.outcome = error
            self._world.say(f"{member.host.name}: has for {operation.number}", error)
            self._take_error(operation, error)
        if value is not None:
            self.answered += 1
            operation.outcome = value
            self._take_value(operation, ref.reference, value, kept)
        operation.returned = self._world.now
        late = anyio.current_time() - began - operation.timeout
        stood = member.host.paused_since(operation.called)
        if late > _SLACK and not stood:
            self._broken(f"{operation} has ended {late:.3f} s late")

    async def _invoke(self, member, operation, seconds):
        node, key, timeout, number = member.node, operation.key, operation.timeout, operation.number
        ref = node.ref(Account, key, timeout=timeout)
        if operation.kind in ("write", "put"):
            return await ref.invoke(operation.kind, number, seconds)
        if operation.kind == "read":
            return await ref.invoke("read", number)
        others = self._random.sample([f"{key}.{index}" for index in range(4)], 2)
        return await ref.invoke("walk", number, [*others, key] if operation.kind == "circle" else others)

    def _take_value(self, operation, reference, value, kept):
        ledger = self._cluster.ledger
        ledger.tell(operation.number)
        match operation.kind:
            case "write" | "put":
                ledger.acknowledge(reference, operation.number, value)
            case "read" if kept.difference(value):
                self._broken(f"{operation} does not see {sorted(kept.difference(value))}")
            case "circle":
                self._broken(f"{operation} has come round")

    def _take_error(self, operation, error):
        """Check that an error is justified, and that a claim of non-execution is true."""
        text = str(error)
        if isinstance(error, InvocationFailed):
            if not any(reason in text for reason in (ELSEWHERE, BEYOND, COMES_BACK)):
                self._broken(f"{operation} is refused")
        elif isinstance(error, Overloaded) or (_DOUBT not in text and any(said in text for said in _UNTOUCHED)):
            self._cluster.ledger.deny(operation.number)

    def _broken(self, text):
        self._world.broke(InvariantViolation(text))
