"""The handles and invocations of a node or a cluster client."""

from __future__ import annotations

from abc import abstractmethod
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar, cast

from orbit_net._actors.actor_stats import reported
from orbit_net._actors.actor_type import Marks, is_typed, marks_of, name_of
from orbit_net._actors.client.proxy import ActorProxy
from orbit_net._actors.client.reference import ActorRef
from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.failing_loops import failure_checkpoint
from orbit_net._base.aio.lifecycle import Openable
from orbit_net._base.observe.actors import InvocationEnded
from orbit_net._base.observe.topics import observed
from orbit_net._base.validation import Timeout, several, timeout_of
from orbit_net._transports.common.model.reference import reference_for
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Sequence
    from uuid import UUID

    from orbit_net._actors.client.invoker import Invoker
    from orbit_net._actors.client.typed_caller import TypedCaller
    from orbit_net._actors.client.typed_ref import TypedRef
    from orbit_net._transports.streams.settings import LinkSettings
    from orbit_net.model import Invocation, Key, NodeId

Actor = TypeVar("Actor")

_NO_MARKS: Final = Marks()


class Caller(Openable):
    """Invokes actors through an invoker, which a subclass creates and runs."""

    settings: LinkSettings
    _invoker: Invoker

    @abstractmethod
    def _class_named(self, name: str) -> type | None:
        """Return the subclass of ``Actor`` that is known under the name of a type."""

    @abstractmethod
    def _typed_caller(self) -> TypedCaller:
        """Return the part for subclasses of ``Actor``, which plain actors do not import."""

    def ref(
        self,
        actor_type: type | str,
        key: Key | str | int | UUID | None = None,
        *,
        timeout: Timeout = None,
        idempotent: Sequence[str] = (),
        via: Sequence[NodeId] = (),
    ) -> ActorRef:
        """Return a handle that invokes an actor on any node.

        Args:
            actor_type: The actor's type name or class. With a class, its :func:`idempotent` methods are retried.
            key: The actor's key. A UUID is the same key as its string.
            timeout: The limit for each invocation. The default is ``LinkSettings.timeout``.
            idempotent: Further methods that may be retried after a lost connection.
            via: Nodes to route the invocations through, in order.
        """
        if isinstance(actor_type, str):
            name, marks = actor_type, _NO_MARKS
            typed = self._class_named(name)
        else:
            name, marks = name_of(actor_type), marks_of(actor_type)
            typed = actor_type if is_typed(actor_type) else None
            if marks.reentrant:
                self._invoker.reentrant.update((name, method) for method in marks.reentrant)
        reference = reference_for(name, key)
        methods = marks.idempotent.union(several(idempotent)) if idempotent else marks.idempotent
        if typed is None:
            return ActorRef(self, reference, timeout=timeout, idempotent=methods, via=via)
        return self._typed_caller().ref(typed, reference, timeout, methods, via)

    def proxy(
        self, actor_class: type[Actor], key: Key | str | int | UUID | None = None, *, timeout: Timeout = None
    ) -> Actor:
        """Return a typed proxy whose methods invoke the actor on whichever node hosts it."""
        return cast("Actor", ActorProxy(actor_class, self.ref(actor_class, key, timeout=timeout)))

    def actor(
        self,
        actor_class: type[Actor],
        key: Key | str | int | UUID | None = None,
        *,
        timeout: Timeout = None,
        idempotency_key: str | None = None,
    ) -> Actor:
        """Return a typed proxy like :meth:`proxy`, optionally for a call that must apply only once.

        An :class:`Actor` with state stores the ``idempotency_key`` with the result of the first call that succeeds, and
        returns that result when the call is repeated. Use a new key for each operation.
        """
        if idempotency_key is None:
            return self.proxy(actor_class, key, timeout=timeout)
        if not is_typed(actor_class):
            raise ConfigurationError(f"{actor_class.__name__} is not an Actor, so it cannot store an idempotency key")
        ref = cast("TypedRef", self.ref(actor_class, key, timeout=timeout))
        ref.use_key(idempotency_key)
        return cast("Actor", ActorProxy(actor_class, ref))

    async def invoke(
        self,
        invocation: Invocation,
        *,
        timeout: Timeout = None,
        idempotent: bool = False,
        via: Sequence[NodeId] = (),
    ) -> str:
        """Run an invocation on its actor's node and return the result as JSON; see :meth:`ActorRef.invoke`.

        An invocation that did not reach its actor is retried. One that did is retried only if it is idempotent.

        Args:
            invocation: The actor, method and JSON arguments.
            timeout: The limit over all attempts. The deadline of the call being handled applies if it is earlier.
            idempotent: Retry after a lost connection.
            via: Nodes to route the invocation through, in order.

        Raises:
            ConfigurationError: The node is not open.
            ConnectionLost: The node was closed meanwhile, or the outcome is unknown.
        """
        try:
            given = None if timeout is None else timeout_of(timeout)
            audience = observed.actors
            if audience is None:
                return await self._invoker.invoke(invocation, timeout=given, idempotent=idempotent, via=tuple(via))
            if not audience.only_counts or invocation.context:
                ask = partial(self._invoker.invoke, timeout=given, idempotent=idempotent, via=tuple(via))
                return await reported(invocation, ask)
            clock, outcome = current_backend().clock, "value"
            began = clock()
            try:
                return await self._invoker.invoke(invocation, timeout=given, idempotent=idempotent, via=tuple(via))
            except BaseException as error:
                outcome = type(error).__name__
                raise
            finally:
                labels = "client", invocation.reference.addressable_type, invocation.method, outcome
                audience.count(InvocationEnded, labels, clock() - began)
        except Exception:
            await failure_checkpoint()
            raise
