"""``orbit.node.StateService``: lists, shows, repairs and migrates the stored state of durable actors."""

from __future__ import annotations

import json
import logging
import re
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._actors.client.pages import HeldPages
from orbit_net._actors.state.ids import actor_of, id_of
from orbit_net._actors.state.listing import MAX_PAGE, list_actors
from orbit_net._actors.state.loads import Batch, Row
from orbit_net._actors.state.store import MAX_ID
from orbit_net._base.strict_json import read_json
from orbit_net.errors import ConfigurationError, DecodeError, Overloaded, RaftError, StorageError
from orbit_net.proto.orbit.node import (
    AcceptSchemaRequest,
    AcceptSchemaResponse,
    CheckSchemaRequest,
    CheckSchemaResponse,
    GetStateRequest,
    GetStateResponse,
    ListActorsRequest,
    ListActorsResponse,
    ListedActor,
    ListedReminder,
    LoadStatesRequest,
    LoadStatesResponse,
    MigrateStateRequest,
    MigrateStateResponse,
    ReadStatesRequest,
    ReadStatesResponse,
    RejectedActor,
    RepairStateRequest,
    RepairStateResponse,
    StateRow,
)
from orbit_net.proto.orbit.node.services import StateServiceBase
from orbit_net.server import current_call

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence

    from orbit_net._actors.classes.records.queries import Query
    from orbit_net._actors.classes.repair import Outcome, Repair
    from orbit_net._actors.classes.schema.guard import SchemaGuard
    from orbit_net._actors.client.pages import Pages, StateSource
    from orbit_net._actors.state.listing import Listed
    from orbit_net._actors.state.loads import Loaded
    from orbit_net._actors.state.store import Record, StateStore
    from orbit_net.model import AddressableReference, NodeId

Result = TypeVar("Result")

_log: Final = logging.getLogger("orbit_net.node")

_PAGE_BYTES: Final = 1_024 * 1_024
"""Bytes of records after which a page of failing reminders ends. With one more, it fits the limit of a message."""
_KEEPALIVE: Final = 6.0
"""Seconds between the empty pages of a query that waits or runs. A member without a leader fails before the first."""
_TOKEN: Final = re.compile(r"([0-9]{1,18})(f?u?):([!-~]+|[!-~]*\x7f)")


class StateKeeper(Protocol):
    """What the service needs of a node. Its methods may raise :class:`GRPCError`."""

    node_id: NodeId
    accept_option: str
    """Tells ``orbit-net state accept`` where the records are."""

    def store(self) -> StateStore:
        """Return the actors' records."""

    def states(self) -> StateSource:
        """Return what runs queries on them."""

    async def is_unused(self) -> bool:
        """Return whether there is no store yet, and a read must not create one."""

    def classes(self) -> Mapping[str, type]:
        """Return this node's subclasses of ``Actor``, by the name of their type."""

    def schemas(self) -> SchemaGuard:
        """Return their schemas."""

    def is_hosted(self, actor_type: str) -> bool:
        """Return whether any node has a class for a type."""

    async def other_writers(self, actor_type: str, schema: str) -> list[str]:
        """Return a message for each peer that may save a type's actors in a schema with another digest."""

    async def repair(self, reference: AddressableReference, repair: Repair) -> Outcome:
        """Apply a repair."""

    async def load(self, batch: Batch) -> Loaded:
        """Store a batch of actors. Raises :class:`StorageError` and :class:`ConfigurationError`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StateAccess:
    """The checks of the current call, each of which raises unless the caller has the right."""

    check_reader: Callable[[], None]
    """To list, query and watch."""
    check_loader: Callable[[], None]
    """To load."""
    check_operator: Callable[[], None]
    """To do anything else."""


class StateService(StateServiceBase):
    """Reads go to the store, and need no class.

    The package of actor classes is imported on first use, since plain actors need none.
    """

    def __init__(self, keeper: StateKeeper, access: StateAccess) -> None:
        self._keeper = keeper
        self._access = access

    def _store(self) -> StateStore:
        """Check that the caller is an operator, and return the store."""
        self._access.check_operator()
        return self._keeper.store()

    async def list_actors(self, request: ListActorsRequest) -> ListActorsResponse:
        """Return a page of actors."""
        self._access.check_reader()
        limit = min(request.page_size or MAX_PAGE, MAX_PAGE)
        if request.prefix and not request.type:
            raise GRPCError(Status.INVALID_ARGUMENT, "a key prefix needs an actor type")
        if len(request.type) + len(request.prefix) > MAX_ID:  # no ID starts with this, and escaping it takes seconds
            return ListActorsResponse()
        with reading():
            found, after = await self._list(request.type, request.prefix, request.page_token, limit)
        if request.failing:
            return _failing_page(found, after)
        return ListActorsResponse(actors=list(map(_listed, found)), next_page_token=after)

    async def _list(self, actor_type: str, prefix: str, after: str, limit: int) -> tuple[Sequence[Listed], str]:
        if await self._keeper.is_unused():
            return [], ""
        return await list_actors(self._keeper.store(), actor_type, prefix, after, limit)

    async def _load(self, reference: AddressableReference) -> Record | None:
        return None if await self._keeper.is_unused() else await self._keeper.store().load(id_of(reference))

    async def _is_known(self, actor_type: str) -> bool:
        """Return whether a node hosts a type, or has ever recorded its class."""
        from orbit_net._actors.classes.schema.guard import record_of  # noqa: PLC0415 - see the class

        if self._keeper.is_hosted(actor_type):
            return True
        return not await self._keeper.is_unused() and await self._keeper.store().load(record_of(actor_type)) is not None

    async def get_state(self, request: GetStateRequest) -> GetStateResponse:
        """Return an actor's record, which may be a tombstone."""
        store, reference = self._store(), _reference(request.id)
        from orbit_net._actors.classes.records.inspection import describe  # noqa: PLC0415 - see the class

        with reading():
            record = await self._load(reference)
            if record is None:
                text = f"{request.id} has no stored state or reminders"
                if not await self._is_known(name := reference.addressable_type):
                    text += f", and the type {name!r} is unknown: check its spelling"
                raise GRPCError(Status.NOT_FOUND, text)
            return GetStateResponse(version=record.version, json=await describe(store, record))

    async def repair_state(self, request: RepairStateRequest) -> RepairStateResponse:
        """Change an actor's record, and log who did."""
        self._store()
        reference = _reference(request.id)
        from orbit_net._actors.classes.repair import Repair  # noqa: PLC0415 - see the class

        if request.put is not None:
            repair = Repair("put", request.put.json, request.put.schema, request.if_version)
        elif request.cancel_reminder is not None:
            repair = Repair("cancel", request.cancel_reminder, 0, request.if_version)
        elif request.delete:
            repair = Repair("delete", "", 0, request.if_version)
        else:
            raise GRPCError(Status.INVALID_ARGUMENT, "the request has no change")
        outcome = await self._keeper.repair(reference, repair)
        if outcome.status != Status.OK.name:
            raise GRPCError(Status[outcome.status], outcome.reason)
        what = f"cancel the reminder {repair.argument!r}" if repair.action == "cancel" else f"{repair.action} the state"
        line = "an operator at %s has repaired %s (%s); its record now has version %d"
        _log.warning(line, current_call().peer, request.id, what, outcome.version, extra={"actor": str(reference)})
        return RepairStateResponse(version=outcome.version, discarded=list(outcome.discarded))

    async def check_schema(self, request: CheckSchemaRequest) -> CheckSchemaResponse:
        """Compare a schema with the stored ones, as the start of a node does."""
        store, name = self._store(), _type(request.type)
        from orbit_net._actors.classes.schema import guard as schema_guard  # noqa: PLC0415 - see the class
        from orbit_net._actors.classes.schema import history as schema_history  # noqa: PLC0415 - see the class

        if not request.json:
            with reading():
                try:
                    return CheckSchemaResponse(deployed=await self._deployed(store, name))
                except schema_guard.Incompatible as error:
                    return CheckSchemaResponse(errors=[str(error)])
        try:
            schema = schema_history.read_entry(read_json(request.json), ()).schema
        except ValueError as error:
            raise GRPCError(Status.INVALID_ARGUMENT, f"the schema of {name} is invalid: {error}") from None
        with reading():
            if await self._keeper.is_unused():
                return CheckSchemaResponse()
            try:
                found = await schema_guard.review(store, name, schema, {})  # the request has no other class
            except schema_guard.Incompatible as error:
                return CheckSchemaResponse(errors=[str(error)])
            if found.record is None and await schema_guard.has_actors(store, name):
                return CheckSchemaResponse(warnings=[f"{name} has stored actors, but no node has recorded its schema"])
        return CheckSchemaResponse(errors=found.errors(name, self._keeper.accept_option), warnings=found.warnings(name))

    async def accept_schema(self, request: AcceptSchemaRequest) -> AcceptSchemaResponse:
        """Record the approval of a change."""
        store, name = self._store(), _type(request.type)
        from orbit_net._actors.classes.schema.guard import approve  # noqa: PLC0415 - see the class

        with reading(), _recorded():
            if await self._keeper.is_unused() or not await approve(store, name, request.code):
                raise GRPCError(Status.NOT_FOUND, f"there is no recorded schema of {name:.200}")
        _log.warning("an operator at %s has accepted a change of %r", current_call().peer, name)
        return AcceptSchemaResponse()

    async def read_states(self, request: ReadStatesRequest) -> AsyncIterator[ReadStatesResponse]:
        """Send the pages of a query or a watch. For a query that this node cannot run, send a plain scan."""
        self._access.check_reader()
        name = _type(request.type)
        from orbit_net._actors.classes.records.queries import Query  # noqa: PLC0415 - see the class

        query = Query.received(name, request.prefix, request.query, self._keeper.classes().get(name))
        is_filtered = query is not None and not request.watch
        query = query or Query(name, request.prefix)
        idle = ReadStatesResponse(is_filtered=is_filtered)
        try:
            if request.watch:
                source = await self._watch(query)
            elif await self._has_nothing(name):
                source = HeldPages([], [])
            elif request.count and is_filtered:
                count = await _keeping_alive(idle, self._keeper.states().count, query)
                yield ReadStatesResponse(is_filtered=True, is_current=True, count=count)
                return
            else:
                source = await _keeping_alive(idle, self._keeper.states().scan, query)
            while True:
                rows, is_current = await source.next_page()
                sent = [StateRow(id=actor, record=text or "") for actor, text in rows]
                yield ReadStatesResponse(rows=sent, is_current=is_current, is_filtered=is_filtered)
                if is_current and not request.watch:
                    return
        except DecodeError as error:
            yield ReadStatesResponse(is_filtered=True, unreadable=str(error).encode(errors="replace").decode())
        except (StorageError, RaftError) as error:
            raise GRPCError(Status.UNAVAILABLE, str(error)) from error
        except Overloaded as error:
            raise GRPCError(Status.RESOURCE_EXHAUSTED, str(error)) from error
        except ConfigurationError as error:
            raise GRPCError(Status.NOT_FOUND, str(error)) from error

    async def _watch(self, query: Query) -> Pages:
        raise GRPCError(Status.UNIMPLEMENTED, "an OrbitNode has no watch(), since its store reports no changes")

    async def _has_nothing(self, actor_type: str) -> bool:
        """Return whether there is no store yet. Raises if no node hosts the type either."""
        if not await self._keeper.is_unused():
            return False
        if not self._keeper.is_hosted(actor_type):
            raise GRPCError(Status.NOT_FOUND, f"the type {actor_type!r:.200} is unknown: check its spelling")
        return True

    async def _deployed(self, store: StateStore, name: str) -> str:
        """Return the facts for a check in the command, since only that can run the new upgrade steps."""
        from orbit_net._actors.classes import definition  # noqa: PLC0415 - see the class
        from orbit_net._actors.classes.schema import guard as schema_guard  # noqa: PLC0415 - see the class
        from orbit_net._actors.classes.schema import schemas  # noqa: PLC0415 - see the class

        record = None if await self._keeper.is_unused() else await store.load(schema_guard.record_of(name))
        methods = () if record is None else await schema_guard.reminder_methods(store, name)
        classes = self._keeper.classes()
        facts = {
            "history": schema_guard.history_in(record, name).encode().decode(),
            "interface": schemas.interface_of(definition.ActorDefinition.of(classes[name]))
            if name in classes
            else None,
            "reminders": None if methods is None else sorted(methods),
            "elsewhere": self._keeper.is_hosted(name) and name not in classes,
            "types": sorted(classes),
            "option": self._keeper.accept_option,
        }
        return json.dumps(facts)

    async def migrate_state(self, request: MigrateStateRequest) -> MigrateStateResponse:
        """Migrate a page of actors. The token has the epoch of the first page, and what the pages so far have found."""
        store, name = self._store(), _type(request.type)
        from orbit_net._actors.classes.schema import guard as schema_guard  # noqa: PLC0415 - see the class
        from orbit_net._actors.classes.schema import migration  # noqa: PLC0415 - see the class

        schemas, token = self._keeper.schemas(), _TOKEN.fullmatch(request.page_token)
        if request.page_token and token is None:
            raise GRPCError(Status.INVALID_ARGUMENT, "the page token is not that of a migration")
        if name not in schemas.schemas:
            text = f"{self._keeper.node_id} has no class with state for {name}: check the name, or try another node"
            raise GRPCError(Status.FAILED_PRECONDITION, text)
        with reading(), _recorded():
            await schemas.admit_all(store)
            history = schema_guard.history_in(await store.load(schema_guard.record_of(name)), name)
            epoch, marks, after = (history.epoch, "", "") if token is None else (int(token[1]), token[2], token[3])
            await self._require_one_schema(name, schemas.digests[name])
            await schemas.admit(store, name)
            definition = schemas.definitions[name]
            page = await migration.migrate_page(store, name, definition, after, self._migrate)
            marks = "f" * ("f" in marks or bool(page.failures)) + "u" * ("u" in marks or page.has_unknown)
            response = MigrateStateResponse(
                checked=page.checked, migrated=page.migrated, failures=page.failures, schema_version=definition.version
            )
            if page.after:
                response.next_page_token = f"{epoch}{marks}:{page.after}"
            elif "f" in marks:
                response.earlier_schemas = max(len(history.entries) - 1, 0)
            else:
                await self._require_one_schema(name, schemas.digests[name])
                left = await migration.retire(store, name, schemas.schemas[name], epoch, has_unknown="u" in marks)
                if left is None:
                    text = f"a node with another class of {name} has started during the migration; run it again"
                    raise GRPCError(Status.ABORTED, text)
                response.earlier_schemas = left
                await schemas.refresh(store)
                _log.info("an operator at %s has migrated the actors of %s", current_call().peer, name)
        return response

    async def _require_one_schema(self, actor_type: str, schema: str) -> None:
        if others := await self._keeper.other_writers(actor_type, schema):
            text = f"cannot migrate {actor_type} until all nodes that host it run the same class: {'; '.join(others)}"
            raise GRPCError(Status.FAILED_PRECONDITION, text)

    async def _migrate(self, actor: str) -> str:
        """Have an actor's node save it in the current schema. Returns why that failed, or nothing."""
        from orbit_net._actors.classes.repair import Repair  # noqa: PLC0415 - see the class

        try:
            outcome = await self._keeper.repair(_reference(actor), Repair("migrate"))
        except GRPCError as error:
            return error.message or error.status.name
        return "" if outcome.status == Status.NOT_FOUND.name else outcome.reason

    async def load_states(self, request: LoadStatesRequest) -> LoadStatesResponse:
        """Store a batch of actors, and log who did."""
        self._access.check_loader()
        if len(request.ids) != len(request.documents):
            raise GRPCError(Status.INVALID_ARGUMENT, "the request does not have one document for each ID")
        batch = Batch(
            list(map(Row, request.ids, request.documents)),
            replace=request.replace,
            check_only=request.check_only,
            dropped_fields=frozenset(request.dropped_fields),
            ignore_reminders=request.ignore_reminders,
        )
        try:
            with _recorded():
                loaded = await self._keeper.load(batch)
        except StorageError as error:
            raise GRPCError(Status.UNAVAILABLE, f"failed to load actors: {error}") from error
        if loaded.written:
            _log.info("a client at %s has loaded %d actors", current_call().peer, loaded.written)
        response = LoadStatesResponse(written=loaded.written, differing=loaded.differing)
        if (bad := loaded.bad) is not None:
            response.rejected = RejectedActor(position=bad.position, reason=bad.reason, lacks_class=bad.lacks_class)
        return response


async def _keeping_alive(idle: ReadStatesResponse, run: Callable[[Query], Awaitable[Result]], query: Query) -> Result:
    """Run a query, and meanwhile send ``idle`` now and then, so that the client does not take the node for lost."""
    call = current_call()
    finished = anyio.Event()

    async def send() -> None:
        while not finished.is_set():
            with anyio.move_on_after(_KEEPALIVE) as waiting:
                await finished.wait()
            if waiting.cancelled_caught:
                await call.send_message(idle)

    try:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(send)
            result = await run(query)
            finished.set()
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return result


def _listed(one: Listed) -> ListedActor:
    return ListedActor(id=one.actor, version=one.version, size=one.size, due=one.due)


def _failing_page(found: Sequence[Listed], after: str) -> ListActorsResponse:
    """Return those actors of a page that have failing reminders."""
    actors: list[ListedActor] = []
    size = 0
    for one in found:
        if not one.failing:
            continue
        if size >= _PAGE_BYTES:
            return ListActorsResponse(actors=actors, next_page_token=actors[-1].id)
        actor = _listed(one)
        actor.failing = [
            ListedReminder(name=each.name, failures=each.failures, last_failure=each.error) for each in one.failing
        ]
        actors.append(actor)
        size += one.size
    return ListActorsResponse(actors=actors, next_page_token=after)


def _reference(actor: str) -> AddressableReference:
    if len(actor) > MAX_ID:
        raise GRPCError(Status.INVALID_ARGUMENT, f"the actor's ID takes {len(actor)} bytes; the limit is {MAX_ID}")
    reference = actor_of(actor)
    if reference is None:
        raise GRPCError(Status.INVALID_ARGUMENT, f"{actor!r} is not the ID of an actor")
    return reference


@contextmanager
def reading() -> Iterator[None]:
    """Report a failure of the store."""
    try:
        yield
    except StorageError as error:
        raise GRPCError(Status.UNAVAILABLE, f"failed to read the state store: {error}") from error


@contextmanager
def _recorded() -> Iterator[None]:
    """Report a class that does not fit the stored schemas, or an unreadable record of them."""
    try:
        yield
    except ConfigurationError as error:
        raise GRPCError(Status.FAILED_PRECONDITION, str(error)) from error


def _type(name: str) -> str:
    if not name:
        raise GRPCError(Status.INVALID_ARGUMENT, "the request has no actor type")
    return name
