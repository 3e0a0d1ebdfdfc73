"""A pytest plugin, ``-p support.on_uvloop``, that runs the cases for asyncio on uvloop instead.

It leaves out the cases for other loops, those in virtual time, which uvloop cannot have, and the controls.
"""

import asyncio

import anyio
import pytest
import uvloop

from support import call_drivers, habits

_CONTROLS = [*call_drivers.CONTROLS.values(), *habits.CONTROLS.values()]


@pytest.fixture(autouse=True, scope="session")
def every_loop_is_uvloop():
    async def running_loop():
        return asyncio.get_running_loop()

    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(asyncio, "new_event_loop", uvloop.new_event_loop)
        monkeypatch.setattr(asyncio.events, "new_event_loop", uvloop.new_event_loop)
        assert isinstance(anyio.run(running_loop), uvloop.Loop)
        yield


def _applies(item):
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    if "virtual_time" in item.fixturenames or any(parameters.get("api") is control for control in _CONTROLS):
        return False
    return parameters.get("anyio_backend") == "asyncio"


def pytest_collection_modifyitems(config, items):
    config.hook.pytest_deselected(items=[item for item in items if not _applies(item)])
    items[:] = filter(_applies, items)
