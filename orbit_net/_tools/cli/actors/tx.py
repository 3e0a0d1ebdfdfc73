"""``orbit-net tx``: inspect a node's transactions, and resolve in-doubt ones whose coordinator is lost."""

import json as json_format
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Annotated, Any

import anyio
import typer

from orbit_net._base.log.escape import printable
from orbit_net._tools.cli.connection import ConnectionOptions, connect, open_channel
from orbit_net._tools.cli.encoding import argument_text
from orbit_net._tools.cli.etcd.homes import homes_of
from orbit_net._tools.cli.etcd.session import any_member
from orbit_net._tools.cli.failure import RPC_STATUS, CommandError
from orbit_net._tools.cli.parameters import Json, Target
from orbit_net._transports.transactions.convert import TransactionIdConverter, TransactionStateConverter
from orbit_net._transports.transactions.resolving import has_committed
from orbit_net.errors import DecodeError, RpcError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.node import (
    GetReportRequest,
    ListTransactionsRequest,
    ListTransactionsResponse,
    OpenTransactionReport,
    ResolveTransactionRequest,
)
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from orbit_net.proto.orbit.transactions import TransactionStatusRequest, TransactionStatusResponse
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.status import Status
from orbit_net.transactions import TransactionId

app = typer.Typer(no_args_is_help=True)

Identity = Annotated[str, typer.Argument(metavar="ID", help="A transaction ID, or a prefix of it.")]


@app.command(name="list")
def list_(
    target: Target,
    connection: ConnectionOptions,
    *,
    in_doubt: Annotated[bool, typer.Option("--in-doubt", help="List only in-doubt transactions.")] = False,
    json: Json = False,
) -> None:
    """List the transactions that have not ended on a node, the oldest first.

    Example::

      orbit-net tx list --plaintext localhost:50051 --in-doubt
    """
    request = ListTransactionsRequest(in_doubt=in_doubt)
    answer: ListTransactionsResponse = _ask(target, connection, lambda stub: stub.list_transactions(request))
    if json:
        print(json_format.dumps([_row(one) for one in answer.transactions], indent=2))
        return
    if answer.transactions:
        print(f"{'ID':<36}  {'AGE':>9}  {'PART':<11}  {'PHASE':<20}  {'COORDINATOR':<12}  ACTORS")
    for one in answer.transactions:
        actors = ", ".join(one.actors)
        age = f"{one.age:.1f} s"
        row = f"{one.transaction_id}  {age:>9}  {one.role:<11}  {one.phase:<20}  {one.coordinator:<12}  {actors}"
        print(printable(row))
    if answer.more:
        print("and more")


@app.command()
def show(target: Target, identity: Identity, connection: ConnectionOptions, *, json: Json = False) -> None:
    """Show a transaction as a node has it: as its coordinator, as a participant, or both.

    Example::

      orbit-net tx show --plaintext localhost:50051 3f2a
    """
    found = _find(target, connection, identity)
    if json:
        print(json_format.dumps([_row(one) for one in found], indent=2))
        return
    print(printable(f"transaction {found[0].transaction_id}, coordinated by {found[0].coordinator}"))
    for one in found:
        print(printable(f"  as {one.role}: {one.phase}, for {one.age:.1f} s"))
        for actor in one.actors:
            print(printable(f"    {actor}"))


@app.command()
def outcome(target: Target, identity: Identity, connection: ConnectionOptions, *, json: Json = False) -> None:
    """Print what each node of the cluster knows of a transaction that has not ended on TARGET.

    If its coordinator is lost and any node has committed it, resolve it with --commit. Otherwise use --abort, unless a
    node gives no answer or cannot know.

    Example::

      orbit-net tx outcome --plaintext localhost:50051 3f2a
    """
    states = anyio.run(_outcomes, target, connection, _find(target, connection, identity)[0])
    lines = "\n".join(f"{node}: {state}" for node, state in states.items())
    print(json_format.dumps(states) if json else printable(lines, "\n"))


async def _cluster_of(target: str, connection: ConnectionOptions, coordinator: str) -> tuple[NodeId, dict[NodeId, str]]:
    """Return the ID of the node named ``coordinator``, and the address of each node."""
    async with any_member(target, connection) as channel:
        if (homes := await homes_of(channel, connection)) is not None:
            return homes.find(coordinator) or NodeId(coordinator, homes.view.node.namespace), homes.addresses
        report = await OperatorServiceStub(channel, **connection.for_calls()).get_report(GetReportRequest())
    addresses = {NodeId(member.node_id, report.namespace): member.address for member in report.members}
    return NodeId(coordinator, report.namespace), addresses


async def _outcomes(target: str, connection: ConnectionOptions, report: OpenTransactionReport) -> dict[str, str]:
    coordinator, addresses = await _cluster_of(target, connection, report.coordinator)
    identity = TransactionIdConverter.to_proto(
        TransactionId(report.transaction_id, coordinator, report.created_at, report.log_id, report.number)
    )
    states = {}
    for node, address in sorted(addresses.items()):
        try:
            async with any_member(address, connection) as channel:
                stub = TransactionServiceStub(channel, **connection.for_calls())
                answer = await stub.get_transaction_status(
                    TransactionStatusRequest(transaction_id=identity), timeout=connection.connect_timeout
                )
        except (CommandError, RpcError):
            states[node.key] = "no answer"
        else:
            states[node.key] = _outcome_in(answer)
    return states


def _outcome_in(answer: TransactionStatusResponse) -> str:
    if has_committed(answer) is None:
        return "cannot know"
    state = answer.state if answer.found else None
    return "unknown" if state is None else TransactionStateConverter.from_proto(state).kind.name.lower()


@app.command()
def resolve(
    target: Target,
    identity: Identity,
    connection: ConnectionOptions,
    *,
    commit: Annotated[bool | None, typer.Option("--commit/--abort", help="How it ends.", show_default=False)] = None,
    json: Json = False,
) -> None:
    """Commit or abort an in-doubt transaction whose coordinator is lost for good, which unlocks its actors.

    Participants on other nodes may already have the decision: check with 'tx outcome' first, and resolve it the same
    way on every node. The command is rejected if the coordinator responds.

    Example::

      orbit-net tx resolve --plaintext localhost:50051 3f2a --abort
    """
    if commit is None:
        raise CommandError("specify --commit or --abort", 2)
    doubtful = [one for one in _find(target, connection, identity) if one.role == "participant"]
    if not doubtful:
        raise CommandError(f"the transaction {identity} is not in doubt on {target}")
    request = ResolveTransactionRequest(transaction_id=doubtful[0].transaction_id, commit=commit)
    answer = _ask(target, connection, lambda stub: stub.resolve_transaction(request))
    word = "committed" if commit else "aborted"
    if json:
        print(json_format.dumps({"transaction_id": request.transaction_id, "state": word, "actors": answer.actors}))
    else:
        print(printable(f"{request.transaction_id} is {word} for {', '.join(answer.actors)}"))


def _find(target: str, connection: ConnectionOptions, identity: str) -> list[OpenTransactionReport]:
    """Return the node's coordinator and participant records of the one transaction with this ID prefix."""
    with suppress(DecodeError):  # the name that a database lists
        identity = TransactionId.from_name(identity)[0].id
    request = ListTransactionsRequest(id_prefix=argument_text(identity))
    answer = _ask(target, connection, lambda stub: stub.list_transactions(request))
    found: list[OpenTransactionReport] = answer.transactions
    if not found:
        raise CommandError(f"{target} has no unfinished transaction {identity}")
    if len({one.transaction_id for one in found}) > 1:
        raise CommandError(f"the ID prefix {identity} matches several transactions; give more characters")
    return found


def _ask(target: str, connection: ConnectionOptions, question: Callable[[OperatorServiceStub], Awaitable[Any]]) -> Any:
    async def ask() -> Any:
        async with open_channel(target, connection) as channel:
            await connect(channel)
            return await question(OperatorServiceStub(channel, **connection.for_calls()))

    try:
        return anyio.run(ask)
    except RpcError as error:
        if error.status is not Status.UNIMPLEMENTED:
            raise
        raise CommandError(
            f"{target} does not serve the 'tx' commands, which need an OrbitNode or an EmbeddedNode ({error.message}). "
            "On a TransactionNode, use "
            "service.in_doubt_transactions, service.resolve(), coordinator.unfinished and coordinator.refused_commits. "
            "In PostgreSQL, the view pg_prepared_xacts lists the votes of a PostgresParticipant, and the table "
            "orbit_decisions the commits of a shared log",
            RPC_STATUS + error.status.value,
        ) from None


def _row(one: OpenTransactionReport) -> dict[str, Any]:
    return {
        "transaction_id": one.transaction_id,
        "coordinator": one.coordinator,
        "role": one.role,
        "phase": one.phase,
        "age": round(one.age, 3),
        "actors": one.actors,
    }
