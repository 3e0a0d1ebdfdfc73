"""Runs the program's behaviours for a vote, on a host or on the leader of a Raft group. Sans-IO."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from orbit_net._transports.transactions.core.operations import initial_text, text_after
from orbit_net._transports.transactions.core.read import READ, StaleRead, check_unchanged, initial_state_in
from orbit_net._transports.transactions.core.refusals import OwnRefusal
from orbit_net.errors import InvocationFailed, TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from orbit_net._transports.transactions.behaviour import Behaviour
    from orbit_net._transports.transactions.core.messages import TransactionOperation
    from orbit_net.model import AddressableReference


class Behaviours:
    """The logic of each actor type.

    Args:
        by_type: The behaviours. Entries may be added later.
        failed: Called with an unexpected exception of a behaviour, which counts as a no vote. It may re-raise.
        max_state: The characters beyond which a state may not grow.
        node: How an error names the node whose log has such an exception.
    """

    def __init__(
        self,
        by_type: Mapping[str, Behaviour],
        failed: Callable[[AddressableReference, BaseException], None],
        *,
        max_state: float = inf,
        node: str = "its node",
    ) -> None:
        self.by_type = by_type
        self._failed = failed
        self._max_state = max_state
        self._node = node

    def text(self, actor: AddressableReference, stored: str | None) -> str:
        """Return an actor's ``stored`` state, or else its initial one."""
        return initial_text(self._behaviour(actor), actor) if stored is None else stored

    def attempt(
        self, actor: AddressableReference, stored: str | None, operations: Sequence[TransactionOperation]
    ) -> tuple[str, str | None]:
        """Return the state before the operations, and after them unless they only read.

        Raises :class:`TransactionRefused`.
        """
        if not operations:
            raise TransactionRefused(f"the transaction has no operation for {actor}")
        behaviour = self._behaviour(actor)
        try:
            changes = [operation for operation in operations if operation.operation_type != READ]
            has_reads = len(changes) < len(operations)
            text = stored
            if text is None and has_reads:
                text = initial_state_in(operations)
            if text is None:
                text = initial_text(behaviour, actor)
            if has_reads:
                check_unchanged(actor, text, operations, is_unwritten=stored is None)
            if not changes:
                return text, None
            after = text_after(behaviour, actor, text, changes)
        except StaleRead:
            raise
        except TransactionRefused as error:
            raise OwnRefusal.of(error) from error
        except BaseException as error:
            self._failed(actor, error)
            # Other exception messages may contain private data, so they stay in the local log.
            is_public = isinstance(error, InvocationFailed)
            reason = f": {error}" if is_public else f"; the cause is in the log of {self._node}"
            raise TransactionRefused(f"{actor} failed{reason}") from error
        if len(after) > self._max_state and len(after) > len(text):
            raise TransactionRefused(
                f"the state of {actor} would grow to {len(after):,} bytes, which no message could carry to a reader. "
                "Split it among several actors, or raise max_message_size on all nodes"
            )
        return text, after

    def _behaviour(self, actor: AddressableReference) -> Behaviour:
        behaviour = self.by_type.get(actor.addressable_type)
        if behaviour is None:
            raise TransactionRefused(f"the actor type {actor.addressable_type!r} is not registered as a participant")
        return behaviour
