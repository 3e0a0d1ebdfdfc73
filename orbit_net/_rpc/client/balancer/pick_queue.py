"""The calls of a balancer that have no backend yet."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit_net._rpc.client.balancer.backend import Backend
    from orbit_net._rpc.client.balancer.policies.policy import Picker
    from orbit_net._rpc.client.transport import PendingCall
    from orbit_net.errors import OrbitError


class PickQueue:
    """Calls in the order of their coming.

    Each is given by ``hand`` to the backend that ``picker`` has for it, as soon as it has one; ``refusal`` says why
    those that may not wait are refused, None while they may.
    """

    __slots__ = ("_again", "_calls", "_hand", "_picker", "_refusal", "_serving")

    def __init__(
        self,
        picker: Picker[Backend],
        hand: Callable[[PendingCall, Backend], None],
        refusal: Callable[[], OrbitError | None],
    ) -> None:
        self._picker = picker
        self._hand = hand
        self._refusal = refusal
        self._calls: dict[PendingCall, None] = {}
        self._serving = False
        self._again = False

    def __len__(self) -> int:
        return len(self._calls)

    def add(self, call: PendingCall) -> None:
        """Let a call wait."""
        self._calls[call] = None

    def withdraw(self, call: PendingCall) -> None:
        """Take a call out; no effect when it does not wait."""
        self._calls.pop(call, None)

    def drain(self) -> list[PendingCall]:
        """Take all of them out."""
        calls, self._calls = list(self._calls), {}
        return calls

    def serve(self, *, each: bool) -> None:
        """Pick for them again; ``each`` says that what one call does not get, another one may get.

        A pick may begin to connect, and a connection that fails at once comes back here: then once more, when this
        round is over, instead of a round within the round.
        """
        self._again = True
        if self._serving:
            return
        self._serving = True
        try:
            while self._again:
                self._again = False
                self._serve(each=each)
        finally:
            self._serving = False

    def _serve(self, *, each: bool) -> None:
        picker, hand = self._picker, self._hand
        # Copied only where each has to be looked at: of ten thousand calls all but the first may have to wait on.
        for call in list(self._calls) if each else self._first():
            backend = picker.pick(call)
            # To hand over another one may have withdrawn this one: attempts of a hedged call wait here side by side.
            if backend is not None and call in self._calls:
                del self._calls[call]
                hand(call, backend)
        # After the picks: who has got a backend in this round is not refused for the failure of another one.
        error = self._refusal() if self._calls else None
        if error is not None:
            for call in [call for call in self._calls if not call.wait_for_ready]:
                self._calls.pop(call, None)
                call.refuse(error)

    def _first(self) -> Iterator[PendingCall]:
        """Yield the first call, again and again, until it has to wait on."""
        last = None
        while self._calls and (call := next(iter(self._calls))) is not last:
            last = call
            yield call
