"""Start a temporary PostgreSQL, the bank, and the shop with three workers. Ctrl-C stops them and deletes the data.

Further arguments, such as ``--port 8080``, go to uvicorn. To deploy, run the two commands at the end of ``main`` under
your supervisor, with databases of your own.
"""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

HERE = Path(__file__).resolve().parent
POSTGRES_USER: dict[str, Any] = {"user": "nobody"} if os.geteuid() == 0 else {}
"""PostgreSQL does not run as root."""


def program(name: str) -> str:
    """Return the path of one of PostgreSQL's programs. Debian does not put them on PATH."""
    folders = [os.environ.get("POSTGRES_BIN"), *Path("/usr/lib/postgresql").glob("*/bin"), os.environ["PATH"]]
    found = shutil.which(name, path=os.pathsep.join(str(folder) for folder in folders if folder))
    if found is None:
        raise SystemExit(f"{name} was not found: install PostgreSQL, or set POSTGRES_BIN to the folder of its programs")
    return found


def start(stack: ExitStack, *command: str, **options: Any) -> "subprocess.Popen[Any]":
    """Start a process. It gets no Ctrl-C from the terminal, so that ``stack`` can stop the processes in order."""
    process = subprocess.Popen(command, start_new_session=True, **options)
    stack.callback(process.wait)
    stack.callback(process.terminate)
    return process


def start_postgres(stack: ExitStack) -> dict[str, str]:
    """Start a server that listens only on a socket in a private folder, and return its databases' variables."""
    folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="web-shop-"))
    if POSTGRES_USER:
        shutil.chown(folder, POSTGRES_USER["user"])
    options: dict[str, Any] = {"cwd": folder, "stdout": subprocess.DEVNULL, **POSTGRES_USER}
    subprocess.run([program("initdb"), "-NU", "app", "-A", "trust", "-E", "UTF8", "data"], check=True, **options)
    settings = ["-p", "5432", "-k", folder, "-h", "", "--max_prepared_transactions=100"]
    server = start(stack, program("postgres"), "-D", "data", *settings, **options)

    def url(database: str) -> str:
        return f"postgresql:///{database}?user=app&host={quote(folder)}&port=5432"

    while subprocess.run([program("pg_isready"), "-qd", url("postgres")], check=False).returncode:
        if server.poll() is not None:
            raise SystemExit("PostgreSQL failed to start")
        time.sleep(0.1)
    psql = [program("psql"), "-Xqv", "ON_ERROR_STOP=1"]
    for name in ("shop", "bank"):
        subprocess.run([*psql, "-c", f"CREATE DATABASE {name}", url("postgres")], check=True)
        subprocess.run([*psql, "-f", HERE / f"{name}.sql", url(name)], check=True)
    return {"SHOP_DATABASE": url("shop"), "BANK_DATABASE": url("bank")}


def main() -> None:
    """Run until Ctrl-C, SIGTERM or SIGHUP, or until uvicorn exits."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    with suppress(KeyboardInterrupt), ExitStack() as stack:
        databases = start_postgres(stack)
        for name, url in databases.items():
            print(f"{name}='{url}'", flush=True)
        environment = os.environ | databases
        start(stack, sys.executable, str(HERE / "bank.py"), env=environment)
        uvicorn = [sys.executable, "-m", "uvicorn", "--app-dir", str(HERE), "shop:app", "--workers", "3"]
        sys.exit(start(stack, *uvicorn, *sys.argv[1:], env=environment).wait())


if __name__ == "__main__":
    main()
