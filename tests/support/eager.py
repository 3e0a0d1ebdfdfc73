"""A pytest plugin, ``-p support.eager``, that runs async tests on asyncio under its eager task factory."""

import asyncio
import inspect
from functools import wraps

import pytest
import sniffio


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem):
    test = pyfuncitem.obj

    @wraps(test)
    async def eagerly(**arguments):
        if sniffio.current_async_library() == "asyncio":
            asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        await test(**arguments)

    if inspect.iscoroutinefunction(test):
        pyfuncitem.obj = eagerly
    try:
        return (yield)
    finally:
        pyfuncitem.obj = test
