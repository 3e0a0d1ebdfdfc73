"""Cancels an operation at its first scheduling step, its second, and so on, until it completes undisturbed."""

from itertools import count

import anyio
from anyio.lowlevel import checkpoint

MOST = 300
_numbers = count()


class Canceller:
    """Cancels an operation after ``ticks`` scheduling steps. ``cut`` is whether it was still running.

    ``number`` is unique to each instance, for naming resources that must be new.
    """

    def __init__(self, ticks):
        self.ticks = ticks
        self.number = next(_numbers)
        self.cut = False
        self.used = False

    async def __call__(self, operation, *arguments, arm=None, **options):
        """Run ``operation`` and return its result, or None when it was cancelled.

        The steps are counted from the beginning, or from when the event ``arm`` is set.
        """
        assert not self.used
        self.used = True
        result = None
        async with anyio.create_task_group() as tasks:
            with anyio.CancelScope() as scope:

                async def count_down():
                    if arm is not None:
                        await arm.wait()
                    for _ in range(self.ticks):
                        await checkpoint()
                    scope.cancel()

                tasks.start_soon(count_down)
                result = await operation(*arguments, **options)
            self.cut = scope.cancelled_caught
            tasks.cancel_scope.cancel()
        return result


async def at_every_checkpoint(scenario, *, least=1, most=MOST, stride=1.0):
    """Run ``scenario(canceller)`` with ever later cancellation until it completes; return the cancellation count.

    A ``stride`` above 1 spaces the points increasingly and disables the limit ``most``. Use it for operations that wait
    for another process, whose step count is unbounded. A point is retried if the response arrives first.
    """
    ticks = -1
    for _ in count():
        ticks = max(ticks + 1, int(ticks * stride))
        for _ in range(20 if stride > 1 and ticks < least else 1):
            canceller = Canceller(ticks)
            await scenario(canceller)
            assert canceller.used
            if canceller.cut:
                break
        if not canceller.cut:
            assert ticks >= least, f"{scenario} was not cancelled once"
            return ticks
        if ticks >= most and stride == 1:
            raise AssertionError(f"{scenario} did not complete within {most} steps")
    raise AssertionError
