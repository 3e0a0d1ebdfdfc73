"""A simulated transaction node: a host with a coordinator and participants."""

from __future__ import annotations

from contextlib import AsyncExitStack
from pathlib import Path
from random import Random

import anyio

from orbit_net._transports.transactions.convert import TransactionMessageConverter
from orbit_net._transports.transactions.serving.authorization import TransactionGate
from orbit_net.errors import StorageCorrupted
from orbit_net.model import NodeId
from orbit_net.transactions import (
    DiskLog,
    DiskVoteLog,
    DurableParticipants,
    GrpcTransactionMessageSender,
    TransactionCoordinator,
    TransactionService,
)
from support.simulation.transactions.accounts import Account, account
from support.simulation.transactions.calls import Calls
from support.simulation.transactions.checked_logs import CheckedDecisionLog, CheckedVoteLog
from support.simulation.transactions.streams import pool_of, serving
from support.simulation.violation import InvariantViolation

__all__ = ["Member"]

_SEGMENT = 4_000
"""Bytes of a segment of its logs, so that they have several."""


class OwnResolver:
    """A resolver with only the two required methods. A few of its lookups of actors are slow, or fail."""

    def __init__(self, bank, random):
        self.resolve_node = bank.resolver.resolve_node
        self._bank = bank
        self._random = random

    async def resolve_addressable(self, reference):
        chance = self._random.random() if self._bank.has_faults else 1.0
        if chance < 0.01:
            raise ConnectionError("the directory is down")
        if chance < 0.05:
            await anyio.sleep(self._random.choice([0.01, 0.7, 100.0]))
        return await self._bank.resolver.resolve_addressable(reference)

    def __repr__(self):
        return "<OwnResolver>"  # an address in the history would differ between runs


class Member:
    """A cluster member. ``coordinator`` and ``participants`` are None until they have recovered their logs."""

    def __init__(self, bank, host, *, old):
        self.bank = bank
        self.host = host
        self.id = NodeId(host.name)
        self.hosted = host.name
        """The node whose accounts this one has. A move of the states changes it."""
        every = bank.variant.checkpoint
        self.decisions = CheckedDecisionLog(host, bank.ledger, every, bank.troubles.ambush)
        self.votes = CheckedVoteLog(host, bank.ledger, every, bank.troubles.ambush)
        self.coordinator = self.participants = None
        self.stop = None
        """Set it for an end gracefully."""
        self.logs = 1
        """How many logs the coordinator has had."""
        self.rotten = None
        """The bit that was flipped in one of its files: (path, bit)."""
        self.has_volume = True
        """Whether the next start finds its vote log. Otherwise it gets an empty one, which is not checked."""
        self._old = old

    @property
    def accounts(self):
        return [account(self.hosted, number) for number in range(self.bank.variant.accounts)]

    @property
    def serving(self):
        return self.coordinator is not None and self.coordinator.serving and self.participants.serving

    # --- lifecycle -------------------------------------------------------------------------------

    def boot(self):
        self.coordinator = self.participants = None
        self.host.boot(self._live)

    async def _live(self):
        bank, self.stop = self.bank, anyio.Event()
        calls = Calls(self.host, bank.variant.transport, self._look_at, old=self._old)
        resolver = OwnResolver(bank, self._chance()) if bank.variant.own_resolver else bank.resolver
        sender = GrpcTransactionMessageSender(self.id, resolver, pool=calls)
        participants = DurableParticipants(self.id, sender, log=self._open_votes(), config=bank.variant.participants)
        participants.register(f"Account-{self.hosted}", Account())
        coordinator = TransactionCoordinator(
            self.id,
            sender,
            log=self.decisions.open(self._open(DiskLog, f"decisions-{self.logs}")),
            config=bank.variant.transactions,
            random=self._chance(),
        )
        error = None
        try:
            async with AsyncExitStack() as stack:
                if bank.variant.exchanges:
                    calls.streams = pool_of(self.host, bank.variant.transport, self._hear, self._chance())
                    await stack.enter_async_context(calls.streams)
                    await stack.enter_async_context(sender)
                await stack.enter_async_context(participants)
                await stack.enter_async_context(coordinator)
                self.participants, self.coordinator, self.rotten = participants, coordinator, None
                service = TransactionService(
                    self.id, participants, coordinator=coordinator, sender=sender, clock=anyio.current_time
                )
                service.gate = TransactionGate(self.id, bank.resolver, sender=sender, clock=anyio.current_time)
                calls.serve(service)
                if bank.variant.exchanges and not self._old:
                    await stack.enter_async_context(serving(self.host, service, self._hear))
                while self.serving and not self.stop.is_set():
                    with anyio.move_on_after(0.5):
                        await self.stop.wait()
                error = coordinator.failure or participants.failure
                calls.serve(None)
                await self._check_no_waiters(
                    *(side for side in (coordinator, participants) if side.failure is not None)
                )
            await self._check_no_waiters(coordinator, participants)
        except Exception as raised:  # noqa: BLE001 - the bank knows what may happen
            error = raised
        if self.host.up:  # else it was thrown away in the middle, and this is its way out
            bank.world.after(0, bank.ended, self, error)

    async def _check_no_waiters(self, *sides):
        """Check that a failed or stopped component has woken all its waiters."""
        await anyio.sleep(0.01)
        for side in sides:
            if isinstance(side, TransactionCoordinator):
                waiting = [side._engine._waiters, side._engine.driver._journal._waiting]
            else:
                waiting = [side._host._calls, side._host.driver._journal._waiting]
            if any(waiting):
                raise InvariantViolation(f"{side!r} has not woken all waiters: {waiting}")

    def _open_votes(self):
        if self.has_volume:
            return self.votes.open(self._open(DiskVoteLog, "votes"))
        return self._open(DiskVoteLog, f"empty-{self.host.lives}")

    def _open(self, kind, name):
        log = kind(Path("/") / name, files=self.host.disk, random=self._chance())
        log._log._segment_bytes = _SEGMENT
        return log

    def _chance(self):
        return Random(self.bank.world.random.random())

    def heal(self, error):
        """Repair corruption as an operator would: restore the bit, or start a new decision log.

        Return whether corruption was the cause.
        """
        if self.rotten is None or not isinstance(error, StorageCorrupted):
            return False
        path, bit = self.rotten
        self.rotten = None
        if path.parts[1].startswith("decisions") and self.bank.world.random.random() < 0.5:
            self.lose_decisions()
        else:
            self.host.disk.flip(path, bit)
        return True

    def leaves_in_doubt(self, identity):
        """Return whether the outcome will never be reported: the log is lost, or an Orbit-RS node has finished."""
        if identity.log_id != self.decisions.content.log_id:
            return True
        return self._old and self.serving and identity not in self.coordinator._engine._core.transactions

    def lose_decisions(self):
        """Use a new decision log after the next restart."""
        self.logs += 1
        self.decisions.lose()

    # --- outgoing messages -----------------------------------------------------------------------

    def _look_at(self, packet):
        """Check the messages in an outgoing request or response."""
        replies = [getattr(packet, "message", None), getattr(packet, "reply", None)]
        replies += [result.reply for result in getattr(packet, "results", ())]
        for reply in replies:
            if reply is not None:
                self._hear(TransactionMessageConverter.from_proto(reply))

    def _hear(self, message):
        """Check an outgoing message against the history."""
        try:
            self.bank.ledger.say(message)
        except InvariantViolation as error:
            self.bank.world.broke(error)

    def idle(self):
        """Describe the node's unfinished work, or return an empty string."""
        if not self.serving:
            return f"{self.host.name} does not serve"
        left = []
        coordinator, participants = self.coordinator, self.participants
        if coordinator.under_way or coordinator._engine._waiters:
            left += [*coordinator._engine._core.transactions.values(), *coordinator._engine._waiters]
        if participants.in_doubt or participants._host._calls:
            left += [*participants.in_doubt_transactions, *participants._host._calls]
        for table, nothing in (
            (coordinator._engine._core._queues, "<ActorQueues of 0, 0 waiting>"),
            (participants._host.core._locks, "<LockTable, 0 held, 0 waiting>"),
        ):
            if repr(table) != nothing:
                left.append(table)
        left += [*coordinator._engine.driver._in_flight, *participants._host.driver._in_flight]
        return ", ".join(map(repr, left))
