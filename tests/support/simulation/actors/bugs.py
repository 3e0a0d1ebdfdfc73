"""Bugs to inject into actors and their directory, which the simulation must detect."""

from __future__ import annotations

from orbit_net._actors.client import invoker
from orbit_net._actors.client.invoker import Invoker
from orbit_net._orbit_node.etcd import ownership
from orbit_net._orbit_node.etcd.membership import Membership
from orbit_net._orbit_node.etcd.ownership import Ownership
from orbit_net._orbit_node.etcd.resolver import EtcdNodeResolver
from orbit_net._orbit_node.etcd.session import DirectorySession
from orbit_net._orbit_node.hosting.activation import Activation
from orbit_net._orbit_node.hosting.actor_server import ActorServer
from orbit_net._orbit_node.hosting.mailbox import Mailbox
from orbit_net._orbit_node.hosting.runner import PlainRunner
from orbit_net._orbit_node.routing.handover import Handover
from orbit_net._orbit_node.routing.invocation_router import InvocationRouter
from orbit_net._transports.common.directory.incarnation import Incarnation
from orbit_net._transports.streams.link import Link
from orbit_net._transports.streams.link_queues import InFlight
from orbit_net._transports.streams.pending_invocation import PendingInvocation
from orbit_net._transports.streams.session import Session
from support.mutation import Bug

__all__ = ["BUGS", "LINEARIZABLE", "STATIC", "Bug"]

STATIC = "static"
"""The variant of the bugs that only a static directory has."""
LINEARIZABLE = "linearizable"
"""The variant of the rare bugs whose seeds are recorded without serializable reads."""

BUGS = {
    # --- leases and their safe time
    "an activation outlives its lease": Bug(Activation, "is_lost", "if self.claim is None:", "if True:"),
    "queued turns run before anything looks at the clock": Bug(
        Activation, "_run_turns", "(leased and self.is_lost())", "(leased and self.phase is Phase.LOST)", seed=4
    ),
    "what runs when the lease is lost goes on": Bug(Activation, "is_lost", "self._life.cancel()", "pass", seed=4),
    "the value of a lost activation is told": Bug(
        PlainRunner, "run", "activation.claim is not None and activation.is_lost()", "False", seed=10
    ),
    "a lost activation writes its state once more": Bug(
        Activation, "_shutdown_step", "if self.is_lost():", "if False:"
    ),
    "the safe time has no margin": Bug(Membership, "_safe", "(1 - _MARGIN)", "1", seed=12),
    "the safe time is counted from the answer": Bug(
        Membership,
        "_renew",
        "incarnation.prolong(self._safe(asked))",
        "incarnation.prolong(self._safe(anyio.current_time()))",
        LINEARIZABLE,
        seed=61,
    ),
    "a lease is renewed only once": Bug(Incarnation, "prolong", "self.until = until", "pass", seed=3),
    "a lost lease is forgotten": Bug(Membership, "_end", "self._old.add(self.incarnation.lease)", "pass", seed=3),
    "a new life waits for the lease of the one before": Bug(
        EtcdNodeResolver, "join", "take_over=True", "take_over=False", seed=6
    ),
    "the actors of the life before stay where they were": Bug(
        Membership, "register", "await self._free(held)", "pass", seed=7
    ),
    # --- fences and claims
    "the fence is that of the node": Bug(Ownership, "_hold", "offset + pair.mod_revision", "incarnation.lease"),
    "an actor given to an earlier life is run": Bug(
        Ownership, "_claim", "pair is None or pair.lease != incarnation.lease", "pair is None", seed=46
    ),
    "a serializable read claims the actor of another node": Bug(
        Ownership, "claim_for_routing", "pair is None or pair.lease != incarnation.lease", "pair is None", seed=2
    ),
    "a serializable read below the floor is accepted": Bug(
        DirectorySession, "_read", "if revision < floor:", "if False:"
    ),
    "an actor is run by what is remembered": Bug(InvocationRouter, "may_activate", "not self._lookup.leased and", ""),
    "an actor is given away that somebody has": Bug(
        ownership, "place", "_unchanged(expected)", "_unchanged(expected[len(assignments) :])", seed=7
    ),
    # --- deactivation
    "the place is given up before the last write": Bug(
        Activation,
        "run",
        'await self._shutdown_step("on_deactivate", deactivate)',
        'await release(self.reference); await self._shutdown_step("on_deactivate", deactivate)',
        LINEARIZABLE,
        seed=27,
    ),
    "the place of a deactivated actor is kept": Bug(
        Activation, "run", 'await self._shutdown_step("the release", partial(release, self.reference))', "pass"
    ),
    "a closing actor takes further turns": Bug(
        Activation, "add", "if self.phase is _ALIVE:", "if self.phase is not Phase.LOST:", LINEARIZABLE, seed=16
    ),
    "what came for a closing actor is forgotten": Bug(
        ActorServer, "_run_activation", "self._redeliver(turn.invocation, turn.reply_to)", "pass", seed=11
    ),
    # --- the static directory
    "a stand-in keeps the actors of a node that has returned": Bug(
        Handover, "_peers_to_query", "return peers - self._cleared if", "return set() if True or", STATIC, seed=3
    ),
    "a returned node does not wait for its stand-in": Bug(
        Handover, "_keeps", "if self._actors.hosts(reference):", "if False:", STATIC
    ),
    "a stand-in reports that it is none": Bug(
        Handover, "respond", "bool(self._standing_in or self._scans)", "False", STATIC
    ),
    # --- retries
    "a method that may have run is asked again": Bug(
        invoker, "_outcome", "if idempotent and isinstance(error", "if isinstance(error"
    ),
    "a link repeats what may have run": Bug(InFlight, "lost", "pending.idempotent and", "", seed=3),
    "what a lost stream carried is called undelivered": Bug(Link, "_settle", "if drained:", "if True:", seed=6),
    "a repeated invocation is called not carried out": Bug(
        Invoker, "_deliver", "may_have_run = may_have_run or pending.may_have_run", "pass", seed=11
    ),
    # --- chains and deadlines that travel
    "the chain does not travel": Bug(Invoker, "_send", "callers=chain_of(caller)", "callers=()"),
    "the chain is not looked at on its own node": Bug(
        invoker, "_check_chain", "if invocation.reference in", "if False and invocation.reference in", seed=6
    ),
    "the deadline does not travel": Bug(PendingInvocation, "timeout_ms", "min(left, _MAX_TIMEOUT)", "_MAX_TIMEOUT"),
    "a method begins though its caller is late": Bug(
        Mailbox, "is_due", 'if now < getattr(turn.reply_to, "until", math.inf):', "if True:"
    ),
    "a withdrawn invocation is carried out": Bug(Session, "_withdraw", "received.withdraw()", "False"),
}
