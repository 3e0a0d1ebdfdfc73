"""Simulated Raft clients that record a history of operations."""

from __future__ import annotations

from orbit_net.errors import NotLeader, ProposalDropped, RaftError, StorageError
from orbit_net.raft import UserCommand
from support.simulation.linearizability import Operation, is_linearizable
from support.simulation.raft.registers import Refused
from support.simulation.violation import InvariantViolation

__all__ = ["Clients"]

_WINDOW = 5.0
"""Seconds after which they turn to new keys, so that each history stays short."""

_SILENT, _SILENCE = 0.02, 4.0
"""The probability of an idle period after an operation, and its seconds."""


class Clients:
    """Issues an operation every ``every`` seconds on average, until :meth:`end`.

    Most operations go to the leader, unless the nodes forward them.
    Occasional idle periods let the logs converge, so that any node can win an election.
    """

    def __init__(self, cluster, every):
        self._cluster = cluster
        self._world = cluster.world
        self._random = cluster.world.random
        self._every = every
        self._over = False
        self._number = 0
        self._open = {}
        self.answered = 0
        self.history = {}
        self._next()

    def _next(self):
        if not self._over:
            pause = _SILENCE if self._random.random() < _SILENT else 0.0
            self._world.after(pause + self._random.expovariate(1 / self._every), self._ask)

    def end(self):
        """Stop issuing operations."""
        self._over = True

    def _ask(self):
        self._next()
        members = [member for member in self._cluster.members.values() if member.core is not None]
        leaders = [member for member in members if member.leads]
        if leaders and not self._cluster.variant.config.forward and self._random.random() < 0.95:
            members = leaders
        if members:
            self.ask(
                self._random.choice(members), self._random.choice(["write", "write", "cas", "read", "read", "fail"])
            )

    def ask(self, member, kind):
        """Start an operation and return its record."""
        self._number += 1
        key = f"{int(self._world.now // _WINDOW)}.{self._random.randrange(2)}"
        argument = self._number
        if kind == "cas":
            argument = [member.machine.values.get(key), self._number]
        operation = Operation(kind, argument, None, self._world.now, None)
        operation.key, operation.number = key, self._number
        task = self._read if kind == "read" else self._write
        member.host.spawn(self._run, task, member, operation)
        return operation

    async def _run(self, task, member, operation):
        timeout = self._random.choice([0.5, 5.0, 1e6])
        self._open[operation.number] = member.host.name
        try:
            await task(member, operation, timeout)
        except InvariantViolation as error:
            self._world.broke(error)
        except (RaftError, StorageError):
            pass  # unknown, or the node has stopped: it may be applied or not
        finally:
            del self._open[operation.number]

    async def _write(self, member, operation, timeout):
        ledger, number = self._cluster.ledger, operation.number
        command = UserCommand([number, operation.kind, operation.key, operation.argument])
        if operation.kind != "fail":
            self.history.setdefault(operation.key, []).append(operation)
        try:
            applied = await member.consensus.propose(command, timeout=timeout)
        except (NotLeader, ProposalDropped):
            member.look()
            ledger.refuse(number)
            operation.kind = "refused"
            return
        except Refused as error:
            member.look()
            if error.args != (number,) or number not in ledger.places:
                raise InvariantViolation(
                    f"{member.name} failed command {number} with the error of {error.args}"
                ) from error
            return
        member.look()  # the driver may have taken its turn in this one of the event loop
        if ledger.places.get(number) != applied.index or operation.kind == "fail":
            raise InvariantViolation(
                f"{member.name} reported command {number} applied at {applied}, expected {ledger.places.get(number)}"
            )
        self._answer(member, operation, applied.result)

    async def _read(self, member, operation, timeout):
        known = self._cluster.ledger.highest
        try:
            index = await member.consensus.read_index(timeout=timeout)
        except (NotLeader, ProposalDropped):
            return
        member.look()
        if index < known:
            raise InvariantViolation(f"{member.name} has confirmed a read of {index}, when {known} was committed")
        if member.machine.digest not in self._cluster.ledger.states[index : member.core.log.applied + 1]:
            raise InvariantViolation(f"{member.name} has confirmed a read of {index}, and its state is older")
        self._answer(member, operation, member.machine.values.get(operation.key))
        self.history.setdefault(operation.key, []).append(operation)

    def _answer(self, member, operation, result):
        operation.result, operation.returned = result, member.host.now
        self.answered += 1

    def waiting(self, host):
        """Return whether a request to the host is pending."""
        return host.name in self._open.values()

    def check(self, hosts):
        """Check that all requests to ``hosts`` have completed and that the history is linearizable."""
        for host in hosts:
            if self.waiting(host):
                raise InvariantViolation(f"requests on {host.name} are stuck: {self._open}")
        for key, operations in self.history.items():
            if not is_linearizable([operation for operation in operations if operation.kind != "refused"]):
                raise InvariantViolation(f"the history of {key} is not linearizable: {operations}")
