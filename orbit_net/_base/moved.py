"""Keeps import paths of earlier releases, such as ``orbit_net.client.channel``, working. Loaded only on demand.

Each former path has a :class:`Move`, which loads it. An implementation module that has moved as a whole is returned
itself, without a warning, because a pickle names the module of each class that it contains. Any other path gives a
module that looks each name up in the current modules, and warns.
"""

from __future__ import annotations

import sys
from functools import partial
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.deprecation import warn_deprecated

if TYPE_CHECKING:
    from types import ModuleType

# For each current module, the old modules whose public or documented names it has. All are below orbit_net.
_DEPRECATED: Final = {
    "benchmark": (
        "benchmark.latencies benchmark.repeated_call benchmark.results benchmark.run benchmark.settings "
        "benchmark.timeline"
    ),
    "channelz": ("channelz.registry channelz.service"),
    "client": (
        "client.backoff client.balance client.balance.settings client.balance.subchannel_pool client.call "
        "client.call_counters client.call_options client.channel client.config client.config.method_config "
        "client.config.retry_policy client.config.service_config client.connectivity client.load_balancing "
        "client.load_balancing.config client.load_balancing.pick_first client.load_balancing.subchannel_pool "
        "client.outgoing client.outgoing_call client.pool client.pool.breaker client.pool.config "
        "client.pool.connection_pool client.pool.endpoint client.pool.pooled_connection client.pool.stats "
        "client.pool.transport client.resolve client.resolve.nodes client.resolve.resolution "
        "client.resolve.schedule client.resolve.targets client.response_stream client.retry "
        "client.retry.hedge_tally client.retry.hedging client.settings client.stub client.subchannel client.tally "
        "client.unary_call context net.certificate net.tls wire wire.keepalive wire.metadata"
    ),
    "codec": ("codec.codec codec.compilation codec.compiled"),
    "directory": (
        "directory.etcd directory.etcd.client directory.etcd.resolver directory.etcd.settings directory.incarnation "
        "directory.placement directory.resolver directory.static"
    ),
    "health": ("health.grpc_service health.orbit_service health.registry"),
    "interceptors": (
        "interceptors.authentication interceptors.bearer interceptors.concurrency interceptors.deadline "
        "interceptors.logging"
    ),
    "keyspace": ("keyspace.backup keyspace.config keyspace.core keyspace.core.keyspace keyspace.server"),
    "load": ("load.metrics load.rate load.report load.reporting load.service"),
    "messaging": (
        "messaging.actor_server messaging.actor_type messaging.actors messaging.connection_service "
        "messaging.current_invocation messaging.link messaging.node messaging.reference messaging.settings"
    ),
    "model": (
        "model.convert model.convert_message model.info model.key model.lease model.message model.node model.reference"
    ),
    "node": ("node.config node.mistakes node.orbit_node node.sections"),
    "observe": (
        "observe.actors observe.calls observe.connections observe.directory observe.observation observe.occurrence "
        "observe.raft observe.transactions"
    ),
    "raft": (
        "raft.commands raft.config raft.consensus raft.copy_on_write raft.core raft.core.config raft.core.log "
        "raft.core.membership raft.core.messages raft.core.raft raft.durable raft.grpc_transport raft.keyvalue "
        "raft.log raft.machine raft.membership raft.messages raft.outcome raft.service raft.settings "
        "raft.state_machine raft.storage raft.storage.disk raft.storage.memory raft.transport"
    ),
    "reflection": ("reflection.service"),
    "security": ("security.certificate_names security.cluster_secret security.cluster_security security.member_gate"),
    "server": (
        "server.admission server.call server.server server.service server.settings server.signals server.supervisor "
        "wire wire.connection_age wire.keepalive wire.life wire.limits wire.patience wire.peer_timeouts"
    ),
    "sync": (
        "client.call_facts sync.any_stub sync.channel sync.client_stream sync.record sync.response_stream "
        "sync.server sync.stub"
    ),
    "transactions": (
        "transactions.attempts transactions.behaviour transactions.convert transactions.coordination "
        "transactions.coordinator transactions.core transactions.core.config transactions.core.coordinator "
        "transactions.core.history transactions.core.messages transactions.core.participant "
        "transactions.core.records transactions.core.transaction transactions.delivery transactions.disk "
        "transactions.durable transactions.grpc_transport transactions.identity transactions.log "
        "transactions.messages transactions.node transactions.open_transaction transactions.participant "
        "transactions.participants transactions.participation transactions.sender transactions.service "
        "transactions.settings transactions.sqlite transactions.transaction transactions.transaction_id "
        "transactions.transport"
    ),
    "net": (
        "net.address net.connection net.connector net.credentials net.proxy net.redaction net.shared_address "
        "net.socket net.socketstream net.stream net.timers net.tls net.tlsstream net.tunnel net.unixlistener "
        "net.upkeep"
    ),
    "_base.aio.user_errors": ("containment net.cancellation"),
    "_cluster.wal": ("disk"),
    "_rpc.deadline": ("context"),
    "_rpc.http2": ("wire"),
    "_rpc.http2.keepalive": ("wire.keepalive"),
}

# By the former package and the current one, both below orbit_net: the modules. ``old=new`` also changes the name.
_RENAMED: Final = {
    ("_tools.cli", "_tools.cli.rpc"): ("call describe list health schema_session"),
    ("_tools.cli", "_tools.cli.codegen"): ("gen gen_reflection codec grpcio_wheel grpcio_which"),
    ("_tools.cli", "_tools.cli.etcd"): (
        "kv members move_leader snapshot backup etcd_output=output etcd_session=session homes backup_files"
    ),
    ("_tools.cli", "_tools.cli.actors"): ("invoke actor_name state state_actors state_schemas state_survey tx"),
    ("_tools.cli", "_tools.cli.node"): ("serve config"),
    ("_tools.cli", "_tools.cli.cluster"): ("status top"),
    ("_tools.cli", "_tools.cli.schema"): ("requests"),
    ("_rpc.transport", "_rpc.transport.sockets"): (
        "address bound_address certificate connector dns happy_eyeballs loss proxy redaction shared_address socket "
        "socket_stream tunnel unix_listener"
    ),
    ("_rpc.transport", "_rpc.transport.security"): ("tls tls_stream credentials roots memory_file"),
    ("_rpc.codec", "_rpc.codec.json"): (
        "json_codec=codec json_foreign=foreign json_reader=reader json_values=values json_writer=writer"
    ),
    ("_rpc.codec", "_rpc.codec.pb2"): (
        "pb2_check=check pb2_dispatch=dispatch pb2_functions=functions pb2_source=source"
    ),
    ("_rpc.codec", "_rpc.codec.google"): ("bridge google_pools=pools"),
    ("_rpc.codec", "_rpc.codec.generators"): ("compilation decoder encoder equality"),
    ("_rpc.codec", "_rpc.codec.classes"): ("deferred oneofs replace"),
    ("compiler", "compiler.sources"): ("buf images inputs"),
    ("compiler", "compiler.frontend"): ("common_protos raw"),
    ("compiler", "compiler.naming"): ("casing fallback members reserved_names symbols"),
    ("compiler", "compiler.emitters"): (
        "arrays base comments dependencies descriptors fields layout messages model names namespace services source "
        "stub sync_stub"
    ),
    ("_cluster.node", "_cluster.node.configuration"): ("config config_errors=errors keys kinds sections sources"),
    ("_cluster.node", "_cluster.node.store"): (
        "state=backend store_guard=guard store_record=record store_rules=rules unhosted"
    ),
    ("_cluster.node", "_cluster.node.gates"): ("client_gate"),
    ("_cluster.node", "_cluster.node.client"): ("cluster_client blocking_client"),
    ("_cluster.node", "_tools.cli.node"): ("application program reloader"),
    ("_cluster.actors", "_cluster.actors.links"): (
        "link link_pool session handshake inbound_request pending_invocation wire_message fast_codec memory_quota "
        "peer_info"
    ),
    ("_cluster.actors", "_cluster.actors.hosting"): ("activation actor_server mailbox runner leased_work quarantine"),
    ("_cluster.actors", "_cluster.actors.routing"): (
        "invocation_router invoker connection_service handover announcement deadlock"
    ),
    ("_cluster.actors.durable", "_cluster.actors.durable.encoding"): (
        "values scalars classes unions conversion compiled tags rebuilt message_fields unknown_fields copies "
        "assignments attributes state"
    ),
    ("_cluster.actors.durable", "_cluster.actors.durable.records"): (
        "document receipts fingerprint archive reminders inspection clock_mark editable"
    ),
    ("_cluster.actors.durable", "_cluster.actors.durable.schema"): (
        "schemas schema_file=file schema_guard=guard schema_history=history schema_rules=rules deployment "
        "interfaces migration samples step_probe upgrade_steps"
    ),
    ("_cluster.actors.durable", "_cluster.actors.durable.turns"): (
        "runner storage turn_context decisions locks transaction timers reference host repair repair_turns"
    ),
    ("_cluster.actors.durable", "_cluster.actors.durable.background"): ("poller backlog"),
    ("_cluster.state", "_cluster.postgres"): (
        "postgres_string=connection_string postgres_settings=settings postgres_socket=sockets postgres_scram=scram "
        "postgres_connection=connection postgres_backends=backends postgres_dbapi=dbapi"
    ),
    ("_cluster.transactions", "_cluster.transactions.sending"): ("grpc_transport batch_client lookups manual response"),
    ("_cluster.transactions", "_cluster.transactions.serving"): ("service batch_service authorization"),
    ("_cluster.transactions", "_cluster.transactions.coordinating"): ("coordinator dispatcher"),
    ("_cluster.transactions", "_cluster.transactions.participating"): ("participants deletions key_forms"),
    ("_cluster.transactions", "_cluster.transactions.storage"): ("disk encoding format1 journal log"),
    ("_cluster.transactions", "_cluster"): ("folder_owner"),
    ("_cluster.transactions.storage", "_cluster"): ("folder_owner"),
    ("_cluster.transactions", "_cluster.transactions.placement"): ("custody"),
    ("_cluster.transactions.postgres", "_cluster.transactions.postgres"): ("drivers=guard steps=preparation"),
    ("_cluster.transactions.core", "_cluster.transactions.core"): ("step=effects"),
    ("_cluster.raft", "_cluster.raft.applying"): ("applier waiters unknown_outcome"),
    ("_cluster.raft", "_cluster.raft.snapshots"): ("compactor snapshot_reader=reader snapshot_intake=intake"),
    ("_cluster.raft", "_cluster.raft.storage"): ("storage_adapter=adapter storage_writer=writer"),
    ("_cluster.raft", "_cluster.raft.running"): ("driver ticker disk_watch node_stats"),
    ("_cluster.raft", "_cluster.raft.sending"): (
        "grpc_transport peer lingering_channels routing call_sender basic_messages orbit_rs_requests"
    ),
    ("_cluster.raft", "_cluster.raft.members"): ("removal member_check address_hints"),
    ("_cluster.raft", "_cluster.raft.events"): ("event_notifier=notifier notifications"),
    ("_cluster.raft", "_cluster.raft.key_value"): ("keyvalue=store copy_on_write"),
    ("_rpc.http2", "_rpc.http2"): ("receipts=progress"),
    ("_rpc.server", "_rpc.server"): ("responder=call_state"),
    ("_base", "_base"): ("relocated=moved"),
}


class Move(Loader):
    """The loader of one former path. ``targets`` are the current modules that have its names."""

    def __init__(self, targets: list[str], *, is_deprecated: bool) -> None:
        self.targets = targets
        self.is_deprecated = is_deprecated

    def exec_module(self, module: ModuleType) -> None:
        """Make ``module`` forward to the targets, or replace it with the only one."""
        if self.is_deprecated:
            vars(module)["__getattr__"] = partial(self._find, module)
        else:
            # An import returns what it then finds in sys.modules, as the language reference specifies ("Loading").
            sys.modules[module.__name__] = import_module(self.targets[0])

    def _find(self, module: ModuleType, name: str) -> Any:
        if name == "__all__":
            return [each for target in self.targets for each in getattr(import_module(target), name, ())]
        for target in () if name.startswith("_") else map(import_module, self.targets):
            if hasattr(target, name):
                is_public = "._" not in target.__name__
                use = f"{target.__name__}.{name}" if is_public else "the public API instead of this internal name"
                warn_deprecated(f"{module.__name__}.{name}", use)
                return getattr(target, name)
        raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}", name=name, obj=module)


def _moves() -> dict[str, Move]:
    moves: dict[str, Move] = {}
    for current, paths in _DEPRECATED.items():
        for path in paths.split():
            move = moves.setdefault(f"orbit_net.{path}", Move([], is_deprecated=True))
            move.targets.append(f"orbit_net.{current}")
    for (former, current), entries in _RENAMED.items():
        for entry in entries.split():
            old, _, new = entry.partition("=")
            moves[f"orbit_net.{former}.{old}"] = Move([f"orbit_net.{current}.{new or old}"], is_deprecated=False)
    return moves


MOVES: Final = _moves()
"""The loader of each former path."""


def spec_of(name: str) -> ModuleSpec | None:
    """Return the spec of a former path, or None if no release had that module."""
    move = MOVES.get(name)
    if move is None:
        return None
    return ModuleSpec(name, move, is_package=move.is_deprecated)  # other former paths may lie below a deprecated one
