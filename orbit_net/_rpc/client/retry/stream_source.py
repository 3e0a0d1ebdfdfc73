"""Where calls get their streams."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

if TYPE_CHECKING:
    from orbit_net.errors import OrbitError


Asking = TypeVar("Asking", contravariant=True)


class StreamSource(Protocol[Asking]):
    """What is asked for a stream: the transport of the channel, or what sends several attempts on it for one call.

    Nothing here waits: whoever asks is told, by a method of its own, when there is a stream, or why there is none.
    """

    @property
    def last_error(self) -> OrbitError | None:
        """Why there is no connection; None while there is one, or the reason is not known."""

    def submit(self, call: Asking) -> None:
        """Give ``call`` a stream now, or as soon as there is one, or refuse it.

        Raises :class:`~orbit_net.errors.ConfigurationError` when the channel is not open.
        """

    def withdraw(self, call: Asking) -> None:
        """Take notice that ``call`` does not wait any more; no effect when it did not."""


class _Nowhere:
    """The source of calls that are over: a call and what sent its attempts would hold each other after their end."""

    __slots__ = ()

    last_error: Final = None

    def submit(self, call: Any) -> None:
        """Give nothing: a call that is over asks for no stream."""

    def withdraw(self, call: Any) -> None:
        """Nobody waits here."""


NOWHERE: Final[StreamSource[Any]] = _Nowhere()
