"""Streams between simulated nodes over real channels and servers, with a hook that sees each message."""

from __future__ import annotations

from contextlib import asynccontextmanager
from functools import partial

from orbit_net.client import ConnectionPool
from orbit_net.server import Server
from orbit_net.transactions import (
    Acknowledge,
    Commit,
    Prepare,
    TargetConverter,
    TransactionMessageConverter,
    TransactionVote,
    Vote,
)

__all__ = ["pool_of", "serving"]


class _Listener:
    """Tracks one stream's requests, to decode responses that carry only a request number."""

    def __init__(self, say):
        self._say = say
        self._asked = {}

    async def on_requests(self, frame):
        """Record requests and pass them to the hook."""
        for request in frame.requests:
            message = TransactionMessageConverter.from_proto(request.message)
            self._asked[request.number] = message, _actors(message, request.targets)
            self._say(message)
        for number in frame.commits:
            message, actors = self._asked[number]
            self._asked[number] = Commit(message.transaction_id), actors
            self._say(self._asked[number][0])
        return frame

    async def on_answers(self, frame):
        """Pass responses to the hook."""
        for number in frame.done:
            message, actors = self._asked[number]
            for actor in actors:
                if isinstance(message, Prepare):
                    self._say(Vote(message.transaction_id, actor, TransactionVote.yes()))
                else:
                    self._say(Acknowledge(message.transaction_id, actor))
        for answer in frame.answers:
            for result in answer.results:
                if result.reply is not None:
                    self._say(TransactionMessageConverter.from_proto(result.reply))
        return frame


def _actors(message, targets):
    if isinstance(message, Prepare):
        return tuple(dict.fromkeys(operation.target_actor for operation in message.operations))
    return tuple(map(TargetConverter.from_proto, targets))


def pool_of(host, config, say, random):
    """Return a node's stream pool. ``say(message)`` is called before each message is sent."""

    async def listen(call, following):
        call.on_send(_Listener(say).on_requests)
        await following(call)

    connect = partial(host.world.network.connect, host)
    return ConnectionPool(config, connector=connect, breaker=None, random=random, interceptors=[listen])


@asynccontextmanager
async def serving(host, service, say):
    """Serve the streams to a node."""

    async def listen(call, following):
        listener = _Listener(lambda message: None)
        call.on_receive(listener.on_requests)
        answers = _Listener(say)
        answers._asked = listener._asked
        call.on_send(answers.on_answers)
        await following(call)

    async with Server([service], interceptors=[listen]) as server:
        host.world.network.serve(host, f"{host.name}:1", server.serve_stream)
        yield
