"""An operator who replaces one voter at a time, by the steps of the runbook and while the faults go on."""

from __future__ import annotations

from contextlib import suppress

from orbit_net.errors import OrbitError
from orbit_net.model import NodeId
from orbit_net.raft import HeartBeat

__all__ = ["Replacements"]

_TIMEOUT = 2.0
_POLL = 0.2


class Replacements:
    """The member changes of ``cluster``. ``changes`` counts those that have committed."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._world = cluster.world
        self.changes = 0
        self.steps = []
        """The remaining steps, each with a member and whether that must become a voter or leave."""
        self._caller = None
        """The host and the life of the process that works on the first step."""

    def start(self):
        """Start to replace a voter that hosts nothing, unless the group is already short of one."""
        cluster = self._cluster
        if self.steps or not all(each.is_whole for each in cluster.voters):
            return
        old = self._world.random.choice([each for each in cluster.voters if not each.keeps_disk])
        if cluster.variant.hosts:  # a host accepts transactions only from its peers, so the name must stay
            self.steps = [(old, False), (old, True)]
        else:
            self.steps = [(cluster.add_member(), True), (old, False)]
        self._poll()

    def _poll(self):
        """Request the first step through a random other voter, unless a request is running."""
        if not self.steps:
            return
        self._world.after(_POLL, self._poll)
        if self._caller is not None:
            host, life = self._caller
            if host.up and host.lives == life:
                return
        member, joins = self.steps[0]
        caller = self._world.random.choice([each for each in self._cluster.voters if each is not member])
        if caller.is_open:
            self._caller = caller.host, caller.host.lives
            caller.host.spawn(self._request, caller.node.raft, member, joins)

    async def _request(self, raft, member, joins):
        node = NodeId(member.name)

        def has_changed():
            membership = raft.status().membership
            return str(node) in membership.voters if joins else str(node) not in membership.members

        with suppress(OrbitError):
            if not has_changed():
                if joins:
                    await raft.add_node(node, member.address, timeout=_TIMEOUT)
                else:
                    await raft.remove_node(node, timeout=_TIMEOUT)
            if has_changed():
                await raft.propose(HeartBeat(), timeout=_TIMEOUT)  # a change that is still there has then committed
                if has_changed():
                    self._world.after(0, self._finish_step)
                    return
        self._caller = None

    def _finish_step(self):
        member, joins = self.steps.pop(0)
        self._world.say(f"{member.name} has {'joined' if joins else 'left'} the group")
        self.changes += 1
        self._caller = None
        if joins:
            return
        member.host.crash()
        member.wipe()
        if self.steps:
            member.boot()
        else:
            self._cluster.drop_member(member)
