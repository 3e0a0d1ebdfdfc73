"""Runs a real nginx, which a test can reload."""

import shutil
import signal
import subprocess
from contextlib import asynccontextmanager

import anyio
import pytest

NGINX = shutil.which("nginx", path="/usr/sbin:/usr/bin:/usr/local/sbin:/usr/local/bin")

needs_nginx = pytest.mark.skipif(NGINX is None, reason="nginx is not installed: apt-get install nginx-light")


@asynccontextmanager
async def nginx(root, template, **values):
    """Yield a function that reloads nginx, and returns when the old workers have started to shut down.

    ``template`` is formatted with ``root`` and ``values``. It must start two workers, and log notices to
    ``{root}/error.log``.
    """

    async def logged(text, count):
        while log.read_text().count(text) < count:
            assert process.poll() is None, log.read_text()
            await anyio.sleep(0.01)

    async def reload():
        before = log.read_text().count("gracefully shutting down")
        process.send_signal(signal.SIGHUP)
        await logged("gracefully shutting down", before + 2)

    config, log = root / "nginx.conf", root / "error.log"
    config.write_text(template.format(root=root, **values))
    log.touch()
    with subprocess.Popen([NGINX, "-p", root, "-e", log, "-c", config], stderr=subprocess.DEVNULL) as process:
        try:
            await logged("start worker process ", 2)
            yield reload
        finally:
            process.terminate()
