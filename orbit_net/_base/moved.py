"""Keeps import paths of earlier releases, such as ``orbit_net.client.channel``, working. Loaded only on demand."""

from __future__ import annotations

from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.deprecation import warn_deprecated

if TYPE_CHECKING:
    from types import ModuleType

# For each current module, the old modules whose public or documented names it has. All are below orbit_net.
_MOVED: Final = {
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


def spec_of(name: str) -> ModuleSpec | None:
    """Return the spec of a stand-in for a moved module, or None if no release had that module."""
    old = name.removeprefix("orbit_net.")
    targets = [f"orbit_net.{current}" for current, modules in _MOVED.items() if old in modules.split()]
    return ModuleSpec(name, _Forwarder(targets), is_package=True) if targets else None


class _Forwarder(Loader):
    """Loads a module that has no names of its own: it looks each one up in ``targets``, and warns."""

    def __init__(self, targets: list[str]) -> None:
        self._targets = targets

    def exec_module(self, module: ModuleType) -> None:
        def find(name: str) -> Any:
            if name == "__all__":
                return [each for target in self._targets for each in getattr(import_module(target), name, ())]
            for target in () if name.startswith("_") else map(import_module, self._targets):
                if hasattr(target, name):
                    is_public = "._" not in target.__name__
                    use = f"{target.__name__}.{name}" if is_public else "the public API instead of this internal name"
                    warn_deprecated(f"{module.__name__}.{name}", use)
                    return getattr(target, name)
            raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}", name=name, obj=module)

        vars(module)["__getattr__"] = find
