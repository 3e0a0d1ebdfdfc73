"""The recipes of docs/transports/web-frameworks.md for SQLAlchemy, Alembic and repeated requests, as printed."""

import sys
from contextlib import suppress
from threading import Event
from types import SimpleNamespace
from uuid import uuid4

import anyio
import pytest

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import TransactionAborted, TransactionRefused
from orbit_net.transactions import PostgresParticipant, TransactionNode
from support.postgres_bank import (
    ANN,
    BANK,
    BOB,
    PREPARED,
    account,
    change,
    nodes,
    order,
)
from support.timeouts import HANG
from support.web_shops import FILES, PAYMENTS

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]


@pytest.fixture
def anyio_backend():
    return "asyncio"


def loaded(source):
    names = {}
    exec(source, names)
    return SimpleNamespace(**names)


@pytest.fixture
def orm(driver, monkeypatch):
    from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

    class Base(DeclarativeBase):
        pass

    class Account(Base):
        __tablename__ = "accounts"
        key: Mapped[str] = mapped_column(primary_key=True)
        amount: Mapped[int]

    monkeypatch.setitem(sys.modules, "models", SimpleNamespace(Account=Account))
    dialect = "+psycopg" if driver == "psycopg" else "+pg8000"
    monkeypatch.setitem(sys.modules, "sessions", loaded(FILES["sessions.py"].replace("+pg8000", dialect)))
    return loaded(FILES["orm.py"])


@pytest.mark.parametrize("driver", ["string", "psycopg"])
async def test_sqlalchemy_recipe_commits_no_part_of_a_failed_session(bank, driver, orm, caplog):
    from sqlalchemy import insert, text
    from sqlalchemy.exc import IntegrityError

    def swallow(session):
        with suppress(IntegrityError):
            session.add(orm.Account(key="bob", amount=0))
            session.flush()

    def swallow_statement(session):
        with suppress(IntegrityError):
            session.execute(insert(orm.Account).values(key="bob", amount=0))

    def swallow_in_savepoint(session):
        with suppress(IntegrityError), session.begin_nested():
            session.add(orm.Account(key="bob", amount=0))

    def roll_back_and_write(session):
        session.rollback()
        session.get(orm.Account, "bob").amount = 0
        session.commit()

    def lose_connection(session):
        steps.clear()
        session.execute(text("SELECT pg_terminate_backend(pg_backend_pid())"))

    @orm.with_session
    def apply(session, operation):
        session.get(orm.Account, "ann").amount += 1
        session.flush()
        for step in steps:
            step(session)

    async with nodes(bank.connector(driver), apply, connections=1) as [node]:
        for mistake in (swallow, swallow_statement, lambda session: session.rollback(), roll_back_and_write):
            steps = [mistake]
            with pytest.raises(TransactionAborted):
                await order(node, {ANN: 1})
            assert await bank.balances() == {"ann": 100, "bob": 100}
        caplog.clear()
        for steps in ([swallow_in_savepoint], [lambda session: session.commit()], [lose_connection]):  # noqa: B007
            await node.coordinator.transact([(ANN, "change", 1)])
        assert await bank.balances() == {"ann": 103, "bob": 100}
    assert [record.getMessage() for record in caplog.records if record.levelname == "ERROR"] == []


@pytest.mark.parametrize(
    ("driver", "anyio_backend"), [("string", "trio"), ("pg8000", "asyncio"), ("psycopg", "asyncio")]
)
async def test_sqlalchemy_recipe_works_within_the_transaction(bank, driver, orm, caplog):
    async with nodes(bank.connector(driver), orm.change, lock_timeout=0.2) as [node]:
        assert (await order(node, {ANN: -30, BOB: 30})).states == {ANN: "70", BOB: "130"}
        with pytest.raises(TransactionAborted, match="not enough money"):
            await order(node, {ANN: -71, BOB: 71})
        with bank.session() as other:
            other.run("BEGIN; SELECT FROM accounts WHERE key = 'ann' FOR UPDATE")
            with pytest.raises(TransactionAborted, match="lock timeout") as caught:
                await order(node, {ANN: 1})
            assert caught.value.retryable
        bank.sql("ALTER TABLE accounts ADD CHECK (amount < 1000)")
        with pytest.raises(TransactionAborted, match="accounts_amount_check"):
            await order(node, {ANN: 1000})
        await order(node, {ANN: 1, BOB: -1})
        assert await bank.balances() == {"ann": 71, "bob": 129}
    assert caplog.messages == []


@pytest.mark.parametrize("driver", ["string", "psycopg"])
async def test_async_session_works_within_the_transaction(bank, driver, orm):
    from sqlalchemy import select

    @loaded(FILES["async_sessions.py"]).with_async_session
    async def change_async(session, operation):
        account = await session.scalar(select(orm.Account).filter_by(key=str(operation.target_actor.key)))
        account.amount += operation.operation_data
        await session.commit()  # as repository code does
        await session.refresh(account)
        if account.amount > 150:
            raise TransactionRefused("too much")
        return account.amount

    async with nodes(bank.connector(driver), change_async) as [node]:
        assert await node.coordinator.transact([(ANN, "change", -30), (BOB, "change", 30)]) == {ANN: "70", BOB: "130"}
        with pytest.raises(TransactionAborted, match="too much"):
            await node.coordinator.transact([(ANN, "change", -30), (BOB, "change", 30)])
        assert await bank.balances() == {"ann": 70, "bob": 130}


@pytest.mark.parametrize("driver", ["string"])
async def test_another_actor_can_insert_a_row_that_refers_to_the_charged_account(bank, driver, orm):
    def apply(cursor, operation):
        if operation.operation_type == "change":
            return orm.change(cursor, operation)
        bank_has_voted.wait(HANG)
        cursor.execute("INSERT INTO orders VALUES ('ann')")
        return None

    bank_has_voted = Event()
    bank.sql("CREATE TABLE orders (customer text REFERENCES accounts)")
    async with nodes(bank.url, apply) as [node], anyio.create_task_group() as tasks:
        tasks.start_soon(node.coordinator.transact, [(ANN, "change", -30), (account("order-1"), "place")])
        await bank.wait_for(f"SELECT count(*) FROM ({PREPARED}) AS votes", [[1]])
        bank_has_voted.set()
    assert (bank.sql("TABLE orders"), (await bank.balances())["ann"]) == ([["ann"]], 70)


async def test_alembic_filter_keeps_every_table_of_the_participant_and_the_shared_log(bank):
    import sqlalchemy
    from alembic.autogenerate import compare_metadata
    from alembic.migration import MigrationContext

    node = TransactionNode(BANK, StaticNodeResolver([]), shared_log=bank.url)
    node.register("Account", PostgresParticipant(bank.url, change))
    async with node:
        bank.sql("CREATE TABLE former_model (id integer)")
    engine = sqlalchemy.create_engine(bank.url.replace("://", "+psycopg://"), poolclass=sqlalchemy.NullPool)
    with engine.connect() as connection:
        models = sqlalchemy.MetaData()
        models.reflect(connection, only=["accounts"])
        options = {"include_name": loaded(FILES["alembic_filter.py"]).include_name}
        changes = compare_metadata(MigrationContext.configure(connection, opts=options), models)
        assert len(sqlalchemy.inspect(connection).get_table_names()) == 6
    assert [(kind, table.name) for kind, table in changes] == [("remove_table", "former_model")]


async def test_repeated_payment_changes_nothing_and_a_reused_id_is_refused(bank):
    async def refusal_of(actor, order_id, amount):
        try:
            await node.coordinator.transact([(actor, "pay", {"order": order_id, "amount": amount})])
        except TransactionAborted as error:
            return error.refusal or str(error)

    bank.sql(PAYMENTS)
    first, second = str(uuid4()), str(uuid4())
    async with nodes(bank.url, loaded(FILES["payments.py"]).pay) as [node]:
        assert [await refusal_of(ANN, first, 60), await refusal_of(ANN, first, 60)] == [None, None]
        assert {await refusal_of(ANN, first, 1), await refusal_of(BOB, first, 60)} == {"another order has this ID"}
        assert {await refusal_of(ANN, second, 60), await refusal_of(account("eve"), second, 1)} == {"not enough money"}
        assert await bank.balances() == {"ann": 40, "bob": 100}
