"""The threads behind blocking calls: jobs of the loop, its log records, and asyncio's state between greenlets."""

import asyncio
import logging
import threading
from queue import SimpleQueue

import pytest

from orbit_net._rpc.sync.loops import loop_thread
from orbit_net._rpc.sync.threads import _MAX_WORKERS, _Executor, _LoopState
from support.timeouts import HANG


def test_executor_queues_jobs_beyond_its_threads():
    started = []
    executor = _Executor(lambda work, _: started.append(work), set(), int)
    futures = [executor.submit(abs, -number) for number in range(100)]
    assert len(started) == _MAX_WORKERS
    for work in started:
        work()
    assert [future.result(0) for future in futures] == list(range(100))


def test_executor_runs_the_job_itself_when_no_thread_can_start():
    def start(*_):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    with pytest.raises(ZeroDivisionError):
        _Executor(start, set(), int).submit(divmod, 1, 0).result(0)


def test_loop_does_not_block_on_a_log_handler_locked_by_the_caller():
    records, handler, logger = SimpleQueue(), logging.Handler(), logging.getLogger("orbit_net.client")
    handler.emit = records.put

    async def log():
        logger.warning("deferred")

    logger.addHandler(handler)
    try:
        with handler.lock:
            loop_thread().run(log)
        record = records.get(timeout=HANG)
    finally:
        logger.removeHandler(handler)
    assert record.getMessage() == "deferred"
    assert record.thread != threading.get_ident()


def test_nested_event_loop_can_run_inside_a_task_and_the_current_task_is_restored():
    async def main():
        task, state = asyncio.current_task(), _LoopState()
        result = asyncio.run(asyncio.sleep(0, "inner"))
        state.restore()
        return result, asyncio.current_task() is task

    assert asyncio.run(main()) == ("inner", True)
