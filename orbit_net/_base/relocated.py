"""Keeps the former paths of implementation modules that have moved into a subfolder. Loaded only on demand.

These modules are not public, but a pickle names the module of each class that it contains. To keep old pickles
loadable, importing a former path returns the module at its current path, without a warning.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from types import ModuleType

# By the former package and the current one, both below orbit_net: the modules. ``old=new`` also changes the name.
_MODULES: Final = {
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
    ("_cluster.transactions.core", "_cluster.transactions.core"): ("step=effects"),
    ("_rpc.http2", "_rpc.http2"): ("receipts=progress"),
    ("_rpc.server", "_rpc.server"): ("responder=call_state"),
}

RELOCATED: Final = {
    f"orbit_net.{former}.{entry.partition('=')[0]}": f"orbit_net.{current}.{entry.rpartition('=')[2]}"
    for (former, current), entries in _MODULES.items()
    for entry in entries.split()
}
"""The current path of each module, by its former one."""


def spec_of(name: str) -> ModuleSpec | None:
    """Return the spec of an alias for a relocated module, or None if ``name`` is none."""
    return ModuleSpec(name, _Alias()) if name in RELOCATED else None


class _Alias(Loader):
    def exec_module(self, module: ModuleType) -> None:
        # An import returns what it finds in sys.modules afterwards, as the language reference specifies ("Loading").
        sys.modules[module.__name__] = import_module(RELOCATED[module.__name__])
