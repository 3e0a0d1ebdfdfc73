"""A program that makes blocking calls from several threads while they are interrupted in every way.

``python -m support.interrupted_calls API TARGET SEED ROUNDS`` prints what went wrong, which should be nothing.
"""

import faulthandler
import gc
import signal
import sys
import threading
import time
import weakref
from collections import Counter
from contextlib import suppress
from random import Random

from orbit_net import grpcio, sync
from support.blocking import BlockingEchoStub
from support.echo import RawCodec
from support.timeouts import HANG

problems = Counter()
finalized = []
discarded = []
"""The exceptions that interrupted a finalizer of this program, which Python can only discard."""


class TimeLimit(BaseException):
    pass


def calls_of(api, target):
    """Return functions that echo a number, by a unary and by a streaming call."""
    if api == "native":
        stub = BlockingEchoStub(sync.Channel(target, codec=RawCodec()))
        unary, count = stub.unary, stub.count
    else:
        channel = grpcio.insecure_channel(target)
        unary, count = channel.unary_unary("/test.Echo/Unary", bytes, bytes), channel.unary_stream("/test.Echo/Count")
    return lambda number: int(unary(b"%d" % number)), lambda number: len(list(count(b"%d" % number)))


def check(call, number):
    try:
        if call(number) != number:
            problems["a wrong response"] += 1
    except TimeoutError:
        raise
    except Exception as error:  # noqa: BLE001 - reported
        problems[repr(error)] += 1


class Session:
    def __init__(self, call):
        self.call, self.cycle = call, self
        weakref.finalize(self, check, call, 2)

    def __del__(self):
        check(self.call, 1)
        finalized.append(threading.get_ident())


def on_unraisable(unraisable):
    if isinstance(unraisable.exc_value, (TimeoutError, TimeLimit)):
        discarded.append(type(unraisable.exc_value))
        if getattr(unraisable.object, "__module__", "").startswith("orbit_net"):
            problems[f"{unraisable.object} discarded an exception"] += 1
    else:
        problems[repr(unraisable.exc_value)] += 1


def raise_in(thread):
    if sys.implementation.name == "pypy":
        from __pypy__.thread import _raise_in_thread

        _raise_in_thread(thread.ident, TimeLimit)
    else:
        import ctypes

        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident), ctypes.py_object(TimeLimit))


def call_until(calls, random, is_done):
    while not is_done():
        check(random.choice(calls), random.randrange(1, 4))


def with_alarms(calls, random, rounds):
    def on_alarm(*_):
        fired.append(True)
        raise TimeoutError

    signal.signal(signal.SIGALRM, on_alarm)
    for _ in range(rounds):
        fired, before = [], discarded.count(TimeoutError)
        try:
            signal.setitimer(signal.ITIMER_REAL, random.uniform(0.000_1, 0.003))
            call_until(calls, random, fired.__len__)
            problems["an alarm was lost"] += discarded.count(TimeoutError) == before
        except TimeoutError:
            pass


def with_time_limits(calls, random, rounds):
    def job(started, before):
        try:
            started.release()
            call_until(calls, random, lambda: discarded.count(TimeLimit) > before)
        except TimeLimit:
            pass

    for _ in range(rounds // 4):
        started = threading.Lock()
        started.acquire()
        thread = threading.Thread(target=job, args=(started, discarded.count(TimeLimit)), daemon=True)
        thread.start()
        started.acquire()
        time.sleep(random.uniform(0, 0.003))
        raise_in(thread)
        thread.join(HANG)
        problems["a time limit was lost"] += thread.is_alive()


def without_stack(calls):
    """Make a call at each depth of the stack's last frames."""

    def descend(failures):
        try:
            descend(failures)
        except RecursionError:
            failures.append(True)
        if len(failures) < 40:
            failures.append(True)
            with suppress(Exception):  # the other threads show whether it does harm
                calls[len(failures) % 2](2)

    descend([])


def main(api, target, seed, rounds):
    faulthandler.dump_traceback_later(HANG, exit=True)
    sys.unraisablehook = on_unraisable
    calls, random, done = calls_of(api, target), Random(seed), threading.Event()

    def with_finalizers(random):
        while not done.is_set():
            Session(random.choice(calls))
            check(calls[0], 3)
            if sys.implementation.name == "pypy":
                gc.collect()

    getattr(gc, "set_threshold", max)(1, 1, 1)
    gc.collect()
    getattr(gc, "freeze", int)()  # a full collection after each few allocations would take too long otherwise
    bystanders = [threading.Thread(target=with_finalizers, args=(Random(random.random()),)) for _ in range(2)]
    limited = threading.Thread(target=with_time_limits, args=(calls, Random(random.random()), int(rounds)))
    for thread in (*bystanders, limited):
        thread.start()
    with_alarms(calls, random, int(rounds))
    limited.join()
    without_stack(calls)
    done.set()
    for thread in bystanders:
        thread.join()
    gc.collect()
    problems["no finalizer has run"] += not finalized
    print(*(+problems).items(), sep="\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
