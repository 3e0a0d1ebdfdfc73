"""The recipes of docs/transports/web-frameworks.md, as printed, under the real servers."""

import importlib.util
import os
import re
import signal

import pytest

from support.etcd_server import free_ports
from support.postgres_server import PASSWORD, postgres
from support.timeouts import HANG
from support.web_shops import DJANGO, load, request, site_of, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.posix("workers are killed by signals")]

WORKER = re.compile(r"(?:Started server process \[|Booting worker with pid: )(\d+)")
FRAMEWORKS = ["fastapi", "flask", "django"]
SEND_TASKS = "import tasks; [tasks.buy.delay(customer) for customer in ('ann', 'nobody', 'ann')]"


@pytest.fixture(autouse=True)
def _frameworks():
    for name in ("celery", "django", "fastapi", "flask", "gunicorn", "uvicorn"):
        if importlib.util.find_spec(name) is None:
            pytest.skip(f"{name} is not installed")


def files_of(framework):
    return DJANGO if framework == "django" else {}


def serve(site, framework, workers=2, **variables):
    if framework == "fastapi":
        command = "uvicorn", "shop:app", "--no-access-log", "--port", site.port
    else:
        application = "wsgi" if framework == "django" else "flask_shop:app"
        command = "gunicorn", application, "--preload", "--no-control-socket", "--bind", f"127.0.0.1:{site.port}"
    return site.start("-m", *command, "--workers", workers, **variables)


def workers(site):
    return [int(pid) for pid in WORKER.findall(site.output)]


@pytest.mark.parametrize("framework", ["fastapi", pytest.param("flask", marks=pytest.mark.release), "django"])
def test_shop_tells_a_purchase_from_a_refusal_and_stops_cleanly(server, tmp_path, framework):
    with site_of(server, tmp_path, files_of(framework)) as site:
        site.sql("shop", "INSERT INTO accounts VALUES ('bob', 0)")  # whom the bank does not know
        site.start("bank.py")
        shop = serve(site, framework, workers=1)
        wait_until(lambda: site.buy() == 200)
        assert [site.buy("bob"), site.buy(), site.purchases()] == [409, 200, 2]
        assert site.sql("shop", "SELECT amount FROM accounts WHERE key = 'bob'") == [[0]]
        shop.terminate()
        shop.wait(HANG)
        assert site.sql("shop", "SELECT FROM orbit_slots WHERE is_held") == []
        assert "Traceback" not in site.output


@pytest.mark.release
@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_each_purchase_is_in_both_databases_after_killed_workers_and_a_stopped_bank(server, tmp_path, framework):
    statuses = []

    def buy():
        statuses.append(status := site.buy())
        return status == 200

    with site_of(server, tmp_path, files_of(framework)) as site:
        bank = site.start("bank.py")
        serve(site, framework)
        wait_until(buy)
        with load(buy) as make_progress:
            for number in range(2):
                make_progress()
                os.kill(workers(site)[number], signal.SIGKILL)
            make_progress()
            bank.send_signal(signal.SIGSTOP)
            try:
                failures = statuses.count(503)
                wait_until(lambda: statuses.count(503) > failures)
            finally:
                bank.kill()
            site.start("bank.py")
            make_progress()
        assert set(statuses) <= {200, 503, None}
        assert statuses.count(200) <= site.purchases() <= statuses.count(200) + statuses.count(None)


@pytest.mark.release
def test_shop_scales_from_one_worker_to_four_and_back(server, tmp_path):
    ports = free_ports(4)
    serving, statuses = ports[:1], []

    def buy():
        statuses.append(status := site.buy(port=serving[len(statuses) % len(serving)]))
        return status == 200

    def start_worker(port):
        worker = site.start("-m", "uvicorn", "shop:app", "--port", port, "--log-level", "warning")
        wait_until(lambda: request(port, "GET", "/") == 404)
        return worker

    with site_of(server, tmp_path) as site:
        site.start("bank.py")
        start_worker(ports[0])
        with load(buy) as make_progress:
            make_progress()
            added = [start_worker(port) for port in ports[1:]]
            serving[:] = ports
            make_progress()
            for worker in added:
                worker.terminate()  # with requests in progress
            serving[:] = ports[:1] * len(ports)
            wait_until(lambda: all(worker.poll() is not None for worker in added))
            make_progress()
        assert set(statuses) <= {200, None}  # a stopped worker refuses the connection
        assert site.purchases() == statuses.count(200)


@pytest.mark.release
@pytest.mark.parametrize("framework", ["fastapi", "flask"])
def test_worker_that_starts_in_an_outage_waits_for_the_log_and_exits_on_sigterm(tmp_path, framework):
    with postgres(max_prepared_transactions=10, fsync="off") as server, site_of(server, tmp_path) as site:
        site.start("bank.py")
        server.kill()
        stopped = serve(site, framework)
        wait_until(lambda: site.buy() == 503)
        stopped.terminate()
        stopped.wait(HANG)
        assert "SIGKILL" not in site.output

        shop = serve(site, framework)
        wait_until(lambda: site.buy() == 503)
        server.start()
        wait_until(lambda: site.buy() == 200)
        assert (shop.poll(), site.purchases()) == (None, 1)
        assert "its shared log is unreachable" in site.output


@pytest.mark.release
@pytest.mark.parametrize("is_in_outage", [False, True], ids=["at once", "after an outage"])
@pytest.mark.parametrize("framework", ["fastapi", "flask"])
def test_server_exits_if_its_role_may_not_use_the_log(tmp_path, framework, is_in_outage):
    with postgres(max_prepared_transactions=10, fsync="off") as server, site_of(server, tmp_path) as site:
        site.sql("shop", f"CREATE ROLE web LOGIN PASSWORD '{PASSWORD}'")
        site.sql("shop", "CREATE TABLE orbit_commits (name text); GRANT ALL ON orbit_commits TO web")
        if is_in_outage:
            server.kill()
        shop = serve(site, framework, SHOP_DATABASE=site.environment["SHOP_DATABASE"].replace("orbit:", "web:"))
        if is_in_outage:
            wait_until(lambda: site.buy() == 503)
            server.start()
        shop.wait(HANG)
        assert "needs CREATE on the schema" in site.output


@pytest.mark.release
@pytest.mark.parametrize("pool", ["prefork", "solo"])
def test_celery_tasks_commit_or_return_the_refusal(server, tmp_path, pool):
    with site_of(server, tmp_path) as site:
        site.start("bank.py")
        site.run("-c", SEND_TASKS)
        worker = site.start("-m", "celery", "-A", "tasks", "worker", "--pool", pool, "-c", 2, "--loglevel", "info")
        wait_until(lambda: site.output.count("succeeded in") == 3)
        assert (site.output.count(": 'bought'"), site.output.count(": 'there is no such account'")) == (2, 1)
        assert site.purchases() == 2
        worker.terminate()
        worker.wait(HANG)
        assert site.sql("shop", "SELECT FROM orbit_slots WHERE is_held") == []


@pytest.mark.release
@pytest.mark.parametrize("pool", ["prefork", "solo"])
def test_celery_worker_exits_without_running_a_task_if_its_database_is_missing(server, tmp_path, pool):
    with site_of(server, tmp_path) as site:
        site.run("-c", SEND_TASKS)
        command = "-m", "celery", "-A", "tasks", "worker", "--pool", pool, "-c", 1
        worker = site.start(*command, SHOP_DATABASE=server.url("missing"))
        assert worker.wait(HANG) != 0
        assert 'database "missing" does not exist' in site.output
        assert "tasks.buy" not in site.output


@pytest.mark.release
def test_commit_fails_after_a_fork_and_the_replica_closes_at_exit(server, tmp_path):
    program = "import blocking, multiprocessing; blocking.start(); child = multiprocessing.get_context('fork')"
    program += ".Process(target=blocking.commit); child.start(); child.join()"
    with site_of(server, tmp_path) as site:
        site.run("-W", "ignore", "-c", program)
        assert "call blocking.start() in each worker, after the fork" in site.output
        assert site.sql("shop", "SELECT is_held FROM orbit_slots") == [[False]]


@pytest.mark.release
def test_test_of_the_page_passes(server, tmp_path):
    with site_of(server, tmp_path) as site:
        site.run("-m", "pytest", "-q", "-p", "no:cacheprovider", "test_shop.py")
        assert "1 passed" in site.output


DJANGO_CASES = """
import datetime
import logging

import django

django.setup()

import blocking, psycopg, os, vouchers
from django.db import IntegrityError, connection, transaction
from django.db.models import F
from accounts.models import Account
from orbit_net.errors import TransactionAborted
from orbit_net.model import AddressableReference, StringKey


def write_and_fail(): raise KeyError
def catch_in_atomic():
    try:
        with transaction.atomic():
            Account.objects.create(key="ann", amount=0)
    except IntegrityError:
        pass
def catch_without_atomic():
    try:
        Account.objects.create(key="ann", amount=0)
    except IntegrityError:
        pass
def commit(): transaction.commit()
def on_commit(): transaction.on_commit(print)
def iterate(): assert len(list(Account.objects.select_for_update(no_key=True).iterator())) == 2
def read_time():
    with connection.cursor() as cursor:
        cursor.execute("SELECT now()")
        assert cursor.fetchone()[0].utcoffset() == datetime.timedelta(0)
def wait_for_lock():
    try:
        Account.objects.filter(key="bob").update(amount=1)
    finally:
        other.rollback()


def change(operation):
    Account.objects.filter(key="ann").update(amount=F("amount") + 10)
    globals()[operation.operation_type]()


logging.disable()
vouchers.change = change
Account.objects.create(key="bob", amount=0)
other = psycopg.connect(os.environ["SHOP_DATABASE"])
blocking.start()
CASES = "write_and_fail catch_in_atomic catch_without_atomic commit on_commit iterate read_time wait_for_lock"
for case in CASES.split():
    if case == "wait_for_lock":
        other.execute("SELECT FROM accounts WHERE key = 'bob' FOR UPDATE")
    pay, _ = vouchers.purchase("ann")
    try:
        blocking.commit(pay, (AddressableReference("Voucher", StringKey("ann")), case))
        print("commits:", case)
    except TransactionAborted as error:
        assert error.refusal is None
assert Account.objects.count() == 2
blocking.stop()
"""


def test_django_recipe_keeps_the_orm_inside_the_transaction(server, tmp_path):
    with site_of(server, tmp_path, DJANGO | {"cases.py": DJANGO_CASES}) as site:
        site.start("bank.py")
        site.run("cases.py")
        committed = re.findall(r"commits: (\w+)", site.output)
        assert committed == ["catch_in_atomic", "iterate", "read_time", "wait_for_lock"]
        assert site.purchases() == len(committed)
