"""The callers of a run: the programs of the nodes, and processes with a cluster client."""

from functools import partial

import anyio

from orbit_net.actors import connect
from orbit_net.errors import InvocationFailed, OrbitError, Overloaded, SaveFailed, TransactionAborted
from support.simulation.calls.history import Call
from support.simulation.calls.program import Ledger, Refused
from support.simulation.violation import InvariantViolation

__all__ = ["KEYS", "Clients", "query"]

KEYS = ("ann", "bob", "cy")


class Clients:
    """Starts the calls of ``cluster``. ``hosts`` are the machines of its cluster clients, which never fail."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._world = cluster.world
        self._random = cluster.world.random
        self._clients = {}
        self._running = {}
        self.hosts = [cluster.world.host(name) for name in ("x", "y")]
        self.started = 0

    @property
    def unfinished(self):
        return [call for call, (host, life) in self._running.items() if host.up and host.lives == life]

    def boot(self):
        async def live(host):
            async with connect([each.address for each in self._cluster.voters]) as self._clients[host]:
                await anyio.sleep_forever()

        for host in self.hosts:
            if not host.up:
                self._clients.pop(host, None)
                host.boot(live, host)

    def start_request(self):
        """Start a call of a random kind. One with a key is repeated from another place."""
        self.boot()
        random, token = self._random, self._new_token()
        key, other = random.sample(KEYS, 2)
        kind = random.choice(["append", "append", "both", "both", "read", "refuse", "plan", "scan", "query"])
        if kind == "scan":
            self._start(token, (), _scan)
            return
        if kind == "query":
            self.start_query(token=token)
            return
        keys, method, arguments = {
            "append": ((key,), "append", [token]),
            "both": ((key, other), "append_both", [token, other]),
            "read": ((), "read", []),
            "refuse": ((), "refuse", [token]),
            "plan": ((key,), "plan", [token]),
        }[kind]
        if kind == "plan":
            seconds = random.choice([0.0, 0.01, 0.3])
            arguments += [self._true_time() + random.uniform(0, 2), other, seconds]
            self._cluster.history.planned[token] = (key,) if seconds else (key, other)
        idempotency_key = token if keys and random.random() < 0.25 else None
        work = partial(_invoke, key, method, arguments, idempotency_key, random.choice([1.0, 8.0, 20.0]))
        self._start(token, keys, work)
        if idempotency_key:
            self._world.after(random.uniform(0, 2), self._start, token, keys, work)

    def start_hasty_transfer(self, member):
        """Write and read on a leader that is about to lose its entries."""
        self.start_simple(self._random.choice(KEYS), self._random.choice(["append", "read"]), member)

    def start_burst(self):
        """Send a client's calls through a follower that delays them, until later calls have reused their lanes."""
        host, follower = self._random.choice(self.hosts), self._cluster.faults.follower()
        if host not in self._clients or follower is None:
            return
        invoker = self._clients[host]._node._invoker
        [link] = [each for each in invoker._gateways if each.target == follower.address]
        invoker._leader = link
        self._cluster.faults.delay_attempts(host, follower.host)
        for delay in (0.0, 0.6):
            for key in KEYS:
                token = self._new_token()
                work = partial(_invoke, key, "append", [token], None, 20.0)
                self._world.after(delay, partial(self._start, token, (key,), work, host=host))

    def start_batch(self):
        """Make several calls of one client at once, and lose the connection at about the time of their responses."""
        host = self._random.choice(self.hosts)
        for key in self._random.choices(KEYS, k=5):
            self.start_simple(key, self._random.choice(["append", "append", "read"]), host=host)
        self._cluster.faults.lose_responses(host)

    def start_simple(self, key, method, member=None, host=None):
        """Start an ``append`` or a ``read``."""
        token = self._new_token()
        keys, arguments = ((key,), [token]) if method == "append" else ((), [])
        self._start(token, keys, partial(_invoke, key, method, arguments, None, 8.0), member, host)

    def start_query(self, member=None, token=None):
        """Start a query that an index serves."""
        work = partial(query, self._random.choice([None, False, True]), self._random.random() < 0.5)
        self._start(token or self._new_token(), (), work, member)

    def _true_time(self):
        return self._cluster.epoch + self._world.now

    def _new_token(self):
        self.started += 1
        return f"t{self.started}"

    def _start(self, token, keys, work, member=None, host=None):
        if member is None and host is None:
            place = self._random.choice([*self.hosts, *self.hosts, *self._cluster.voters])
            member, host = (None, place) if place in self.hosts else (place, None)
        if member is not None:
            host, actors = member.host, member.node if member.is_open else None
        else:
            actors = self._clients.get(host)
        if actors is None or not host.up or self._cluster.is_closed:
            return
        call = Call(token, keys, self._world.now)
        self._cluster.history.calls.append(call)
        self._running[call] = host, host.lives
        host.spawn(self._run, call, work, actors)

    async def _run(self, call, work, actors):
        try:
            call.seen, call.outcome = await work(actors), "done"
        except Refused as error:
            call.seen, call.outcome = {work.args[0]: error.reason.split()}, "unchanged"
        except (Overloaded, SaveFailed, TransactionAborted):
            call.outcome = "unchanged"
        except InvocationFailed as error:
            raise InvariantViolation(f"{call} has failed: {error!r}") from error
        except OrbitError:
            pass
        call.end = self._world.now
        self._world.say(f"{call.token} is {call.outcome}")
        del self._running[call]


async def _invoke(key, method, arguments, idempotency_key, timeout, actors):
    ledger = actors.actor(Ledger, key, idempotency_key=idempotency_key, timeout=timeout)
    return await getattr(ledger, method)(*arguments)


async def query(is_odd, reverse, actors):
    """Read through an index. An outdated entry shows as a wrong order or row, and a missing one as an old read."""
    where = {} if is_odd is None else {"is_odd": is_odd}
    rows = [row async for row in actors.scan(Ledger, where=where, order_by="size", reverse=reverse)]
    order = [(book.size, key) for key, book in rows]
    if order != sorted(set(order), reverse=reverse) or any(is_odd not in (None, book.is_odd) for _, book in rows):
        raise InvariantViolation(f"a query with {where} and reverse={reverse} has returned {order}")
    absent = {} if where else {key: [] for key in KEYS}
    return absent | {key: book.tokens for key, book in rows}


async def _scan(actors):
    return {key: [] for key in KEYS} | {key: book.tokens async for key, book in actors.scan(Ledger)}
