"""Readings of large messages, without a call."""

from functools import partial

import anyio
import anyio.lowlevel

from orbit_net._rpc.codec.codec import steps_of
from orbit_net._rpc.codec.steps import drain
from orbit_net._rpc.reading.lanes import Sender
from orbit_net._rpc.reading.reading import Reading
from orbit_net.codec import Codec
from support.batches import messages

SENDER = Sender("request", "host", "connection")


def reading_of(data, codec=None, cls=None, sender=SENDER):
    codec = codec or Codec()
    cls = cls or messages().Batch
    return Reading(data, partial(codec.decode, message_type=cls), sender, steps=steps_of(codec, cls))


def reading_of_steps(steps, size=0):
    """Return a reading whose decoder is the generator function ``steps``."""
    return Reading(bytes(size), lambda data: drain(steps(data)), SENDER, steps=steps)


async def finish_counting_passes(reading):
    """Return the message, and how often another task ran meanwhile."""
    passes = 0

    async def count():
        nonlocal passes
        while True:
            await anyio.lowlevel.checkpoint()
            passes += 1

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(count)
        message = await reading.finish()
        tasks.cancel_scope.cancel()
        return message, passes
