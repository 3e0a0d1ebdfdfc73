"""Web shops in processes of their own: the files of the manual's page on web frameworks, and requests to them."""

import json
import os
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from threading import Event

from support.etcd_server import free_ports
from support.shared_log import connect
from support.timeouts import HANG

DOCS = Path(__file__).parents[2] / "docs"
PAGE = (DOCS / "transports" / "web-frameworks.md").read_text("utf-8")
FILES = dict(re.findall(r"```py\n# (\S+)\n(.*?)```", PAGE, re.DOTALL))
NODE_PAGE = (DOCS / "transports" / "embedded-node.md").read_text("utf-8")
NODE_FILES = dict(re.findall(r"```py\n# (\S+)\n(.*?)```", NODE_PAGE, re.DOTALL))
ACCOUNTS, PAYMENTS = re.findall(r"```sql\n(.*?)```", PAGE, re.DOTALL)
CALLERS = 6
DJANGO = {
    "settings.py": """
import os

from psycopg.conninfo import conninfo_to_dict

given = conninfo_to_dict(os.environ["SHOP_DATABASE"])
login = {key.upper(): given[key] for key in ("user", "password", "host", "port")}
pool = {"min_size": 1, "max_size": 1, "timeout": 5}
DATABASES = {
    "default": {"ENGINE": "django.db.backends.postgresql", "NAME": given["dbname"], "OPTIONS": {"pool": pool}, **login}
}
INSTALLED_APPS, ROOT_URLCONF, ALLOWED_HOSTS, SECRET_KEY = ["accounts"], "urls", ["127.0.0.1"], "for tests"
""",
    "accounts/__init__.py": "",
    "accounts/models.py": """
from django.db import models


class Account(models.Model):
    key = models.TextField(primary_key=True)
    amount = models.BigIntegerField()

    class Meta:
        db_table = "accounts"
""",
    "urls.py": """
from django.http import HttpResponse
from django.urls import path

import blocking
from orbit_net.errors import TransactionAborted
from vouchers import purchase


def buy(request, customer):
    try:
        blocking.commit(*purchase(customer))
    except TransactionAborted as error:
        return HttpResponse(status=503 if error.refusal is None else 409)
    except TimeoutError:
        return HttpResponse(status=504)
    return HttpResponse("bought")


urlpatterns = [path("vouchers/<customer>", buy)]
""",
    "wsgi.py": "from django.core.wsgi import get_wsgi_application\n\napplication = get_wsgi_application()\n",
    "vouchers.py": FILES["vouchers.py"]
    .replace("PostgresParticipant(database, change)", "orm_participant(change)")
    .replace("PEERS, change\n", "PEERS\nfrom django_change import change\nfrom django_orm import orm_participant\n"),
}
"""A Django project around the page's recipes. Its pool has one connection, so that a leak would show."""


def wait_until(condition):
    deadline = time.monotonic() + HANG
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def request(port, method, path, body=None):
    """Return the status of a request, or None without a response."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=HANG)) as connection:
        try:
            content = None if body is None else json.dumps(body)
            connection.request(method, path, content, {"content-type": "application/json"})
            return connection.getresponse().status
        except (OSError, HTTPException):
            return None


def start(stack, *arguments, **options):
    process = stack.enter_context(subprocess.Popen([sys.executable, *map(str, arguments)], **options))
    stack.callback(process.terminate)
    return process


@contextmanager
def load(call):
    """Repeat a call in several threads. Yield a function that waits for 50 more of them to succeed."""
    is_over, successes = Event(), []

    def repeat():
        while not is_over.is_set():
            if call():
                successes.append(None)

    def make_progress():
        goal = len(successes) + 50
        wait_until(lambda: len(successes) >= goal or any(caller.done() for caller in callers))

    with ThreadPoolExecutor(CALLERS) as threads:
        callers = [threads.submit(repeat) for _ in range(CALLERS)]
        try:
            yield make_progress
        finally:
            is_over.set()
    for caller in callers:
        caller.result()


class Site:
    """The page's files in a folder, and the two databases. ``port`` is for the shop's HTTP server."""

    def __init__(self, stack, server, folder, files):
        self.port, shop_port, bank_port = free_ports(3)
        self.server, self.folder, self._stack = server, folder, stack
        for name, text in (FILES | files).items():
            (folder / name).parent.mkdir(exist_ok=True)
            (folder / name).write_text(text.replace("50051", str(shop_port)).replace("50052", str(bank_port)), "utf-8")
        self.names = {"shop": server.new_database(), "bank": server.new_database()}
        self.environment = os.environ | {
            "SHOP_DATABASE": server.url(self.names["shop"]),
            "BANK_DATABASE": server.url(self.names["bank"]),
            "CELERY_BROKER_URL": f"sqla+sqlite:///{folder}/broker.db",
        }
        if "settings.py" in files:
            self.environment["DJANGO_SETTINGS_MODULE"] = "settings"
        self._output = stack.enter_context((folder / "output").open("w"))
        for side in self.names:
            self.sql(side, ACCOUNTS)

    @property
    def output(self):
        """What all processes have printed."""
        return (self.folder / "output").read_text("utf-8")

    def sql(self, side, statement):
        with connect(self.server, self.names[side]) as database:
            return database.run(statement)

    def start(self, *arguments, **variables):
        options = {"cwd": self.folder, "stdout": self._output, "stderr": self._output}
        return start(self._stack, *arguments, env=self.environment | variables, **options)

    def run(self, *arguments):
        """Run a program to its end, which must be a success."""
        assert self.start(*arguments).wait(HANG) == 0, self.output

    def buy(self, customer="ann", port=None):
        return request(port or self.port, "POST", f"/vouchers/{customer}")

    def purchases(self):
        """Wait until nothing is prepared, and return the number of purchases, which both databases must have."""
        prepared = "SELECT FROM pg_prepared_xacts WHERE database = current_database()"
        wait_until(lambda: not self.sql("shop", prepared) and not self.sql("bank", prepared))
        [[bought]], [[left]] = (self.sql(side, "SELECT amount FROM accounts WHERE key = 'ann'") for side in self.names)
        assert bought + left == 200_000
        return (bought - 100_000) // 10


@contextmanager
def site_of(server, folder, files=None):
    """Yield a :class:`Site`. ``files`` add to those of the page, or replace them."""
    with ExitStack() as stack:
        site = Site(stack, server, folder, files or {})
        try:
            yield site
        except BaseException as error:
            error.add_note(site.output[-6_000:])
            raise
