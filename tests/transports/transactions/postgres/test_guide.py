"""The programs and the SQL of own-database.md and own-participant.md, and the tour's transaction, as printed."""

import re
import subprocess
import sys
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import anyio
import pytest

from orbit_net.errors import TransactionAborted, TransactionRefused
from orbit_net.transactions import Commit, TransactionOperation, TransactionVote, VoteKind
from support.etcd_server import free_ports
from support.postgres_bank import ANN, PREPARED, WAITING, Bank, account, manual_id, nodes, prepare
from support.postgres_server import PASSWORD
from support.postgres_users import WAITS_FOR_STANDBY, Site, server_with_logins

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.once, pytest.mark.posix("needs PostgreSQL")]

PAGES = Path(__file__).parents[4] / "docs" / "transports"
GUIDE = "".join((PAGES / name).read_text("utf-8") for name in ("own-database.md", "own-participant.md"))
FILES = dict(re.findall(r"```py\n# (\S+)\n(.*?)```", GUIDE, re.DOTALL))
SCHEMA, PRUNE, COMMITS = re.findall(r"```sql\n(.*?)```", GUIDE, re.DOTALL)


@pytest.fixture
def anyio_backend():
    return "asyncio"


def loaded(source):
    names = {}
    exec(source, names)
    return SimpleNamespace(**names)


@pytest.mark.parametrize(
    ("program", "printed"),
    [("bank.py", "ann has 70"), pytest.param("own_bank.py", "ann has None", marks=pytest.mark.release)],
)
async def test_programs_commit(bank, tmp_path, monkeypatch, program, printed):
    bank.sql(f"DROP TABLE accounts; {SCHEMA}{COMMITS}")
    monkeypatch.setenv("BANK_DATABASE", f"postgresql://orbit@127.0.0.1:{bank.server.port}/{bank.name}")
    monkeypatch.setenv("PGUSER", "orbit")
    monkeypatch.setenv("PGPASSWORD", PASSWORD)
    changes = dict(zip(("5432", "50051", "50052"), map(str, (bank.server.port, *free_ports(2))), strict=True))
    changes['database="bank"'] = f'database="{bank.name}"'
    for name, code in FILES.items():
        (tmp_path / name).write_text(re.sub("|".join(changes), lambda found: changes[found[0]], code), "utf-8")
    with ExitStack() as stack:
        for name in (program, "shop.py"):
            process = subprocess.Popen([sys.executable, name], cwd=tmp_path, stdout=subprocess.PIPE, text=True)
            stack.enter_context(process)
            stack.callback(process.kill)
        assert process.stdout.readline() == f"{printed}\n"
        assert await bank.balances() == {"ann": 70}


async def test_transaction_of_the_tour_changes_both_databases_or_neither(bank, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    savings, [port] = Bank(bank.server), free_ports(1)
    tour = (PAGES / "tour.md").read_text("utf-8")
    [source] = re.findall(r"```py\n# transfer.py\n(.*?)anyio.run\(main\)\n```", tour, re.DOTALL)
    source = source.replace("postgresql://app@127.0.0.1/checking", bank.url)
    source = source.replace("postgresql://app@127.0.0.1/savings", savings.url).replace("50051", str(port))
    names = {}
    exec(compile(source, "tour.md", "exec"), names)

    await names["main"]()
    assert [(await each.balances())["ann"] for each in (bank, savings)] == [70, 130]
    savings.sql("ALTER TABLE accounts ADD CHECK (amount <= 130)")
    with pytest.raises(TransactionAborted):
        await names["main"]()
    assert [(await each.balances())["ann"] for each in (bank, savings)] == [70, 130]
    savings.sql("DELETE FROM accounts")
    with pytest.raises(TransactionAborted, match="there is no account ann"):
        await names["main"]()
    assert (await bank.balances())["ann"] == 70


async def test_pruning_waits_for_no_vote_and_makes_only_old_commits_unknown(bank):
    old, recent, in_doubt = manual_id(), manual_id(), manual_id()
    async with nodes(bank.url) as [node]:
        for identity in (old, recent):
            await prepare(node, identity)
            await node.sender.send_message(ANN, Commit(identity))
        await prepare(node, in_doubt)
        bank.sql("UPDATE orbit_commits SET created = now() - interval '31 days' WHERE name = :n", n=old.to_name(ANN))
        bank.sql(PRUNE)
        assert bank.sql("SELECT name FROM orbit_commits") == [[recent.to_name(ANN)]]
        for identity in (recent, in_doubt):
            await node.sender.send_message(ANN, Commit(identity))
        with pytest.raises(TransactionRefused, match="neither prepared nor committed"):
            await node.sender.send_message(ANN, Commit(old))
        assert await bank.balances() == {"ann": 115, "bob": 100}


# --- the hand-written participant --------------------------------------------------------------------


def hand_written(bank, actor=ANN, *, port=None, edit=("", "")):
    """Return the guide's participant, after a reader's ``edit`` of its source."""
    from pg8000.native import Connection

    assert edit[0] in FILES["accounts.py"]
    options = {"host": "127.0.0.1", "port": port or bank.server.port, "database": bank.name, "ssl_context": False}
    return loaded(FILES["accounts.py"].replace(*edit)).Accounts(actor, partial(Connection, "orbit", **options))


async def vote(participant, identity, amount):
    return await participant.prepare(identity, [TransactionOperation("1", participant.actor, "change", amount)], 5)


async def test_hand_written_participant_ignores_duplicates(bank):
    key, first, second = "o'hara :é%s\\", manual_id(), manual_id()
    bank.sql(COMMITS)
    bank.sql("INSERT INTO accounts VALUES (:key, 10)", key=key)
    participant = hand_written(bank, account(key))
    for _ in range(2):
        assert await vote(participant, first, -4) == TransactionVote.yes()
    for _ in range(2):
        await participant.commit(first)
        assert await vote(participant, first, -4) == TransactionVote.yes()
    with pytest.raises(TransactionRefused, match="not enough"):
        await vote(participant, second, -7)
    assert await vote(participant, second, -6) == TransactionVote.yes()
    await participant.abort(second, "")
    with pytest.raises(TransactionRefused, match="rolled back"):
        await participant.commit(second)
    assert (await bank.balances())[key] == 6


async def test_hand_written_participant_takes_turns_if_it_reads_and_then_writes(bank):
    read = "database.run(\"SELECT amount FROM accounts WHERE key = 'ann'\")[0][0]"
    write = "database.run(\"UPDATE accounts SET amount = :n WHERE key = 'ann' RETURNING key\", n=1 + " + read + ")"
    edit = "database.run(CHANGE, key=str(self.actor.key), change=operation.operation_data)", write
    bank.sql(COMMITS)
    participant, first, second = hand_written(bank, edit=edit), manual_id(), manual_id()
    await vote(participant, first, 1)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(vote, participant, second, 1)
        await bank.wait_for(WAITING, [[1]])
        await participant.commit(first)
    await participant.commit(second)
    assert await bank.balances() == {"ann": 102, "bob": 100}


async def test_hand_written_participant_reports_a_conflict_an_outage_and_a_silent_rollback(bank, free_tcp_port):
    bank.sql(COMMITS)
    with bank.session() as other:
        other.run("BEGIN; SELECT FROM accounts FOR UPDATE")
        conflict = await vote(hand_written(bank, edit=("'2s'", "'10ms'")), manual_id(), 1)
    outage = await vote(hand_written(bank, port=free_tcp_port), manual_id(), 1)
    votes = [(each.kind, each.retryable) for each in (conflict, outage)]
    assert votes == [(VoteKind.NO, True), (VoteKind.UNCERTAIN, True)]
    with pytest.raises(RuntimeError, match="rolled the transaction back"):  # a NO vote would count as a refusal
        await vote(hand_written(bank, edit=("PREPARE TRANSACTION", "ROLLBACK --")), manual_id(), 1)
    assert bank.sql(PREPARED) == []


async def test_hand_written_participant_reports_no_vote_or_commit_that_the_standby_may_lack():
    async def cancel_waits():
        while True:
            site.sql(f"SELECT pg_cancel_backend(pid) {WAITS_FOR_STANDBY}")
            await anyio.sleep(0.01)

    with server_with_logins(synchronous_commit="off") as own_server, closing(Site(own_server)) as site:
        site.sql(SCHEMA + COMMITS)
        participant, identity = hand_written(site), manual_id()
        async with site.absent_standby(), anyio.create_task_group() as tasks:
            tasks.start_soon(cancel_waits)
            for _ in range(2):
                assert (await vote(participant, identity, 1)).kind is VoteKind.UNCERTAIN
            for _ in range(2):
                with pytest.raises(ConnectionError, match="standby"):
                    await participant.commit(identity)
            tasks.cancel_scope.cancel()
        await participant.commit(identity)
        assert site.sql("SELECT amount FROM accounts") == [[101]]
