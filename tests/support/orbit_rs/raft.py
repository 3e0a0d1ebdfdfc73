"""A sans-IO model of Orbit-RS's Raft implementation.

Deviations from the Raft paper:

- it keeps no log: any append of its term or a later one is acknowledged, whatever comes before the entries;
- a heartbeat clears its vote, so it votes again in the same term (against §5.2, one vote a term);
- it looks at its vote before it takes over a later term, so a vote of an earlier term refuses one candidate;
- it forgets term and vote when it is restarted;
- there is no pre-vote, and a granted vote does not put off its own candidacy;
- as leader it sends heartbeats and never an entry.
"""

from __future__ import annotations

from orbit_net.raft import AppendEntriesRequest, AppendEntriesResponse, Role, VoteRequest, VoteResponse

__all__ = ["OrbitRsRaft"]


class OrbitRsRaft:
    """A node with fixed ``peers``. Times are in the unit of the monotonic ``now``.

    ``election`` is the election timeout range. To restart, create a new object.
    """

    def __init__(self, name, peers, *, random, now=0.0, election=(0.15, 0.3), heartbeat=0.05):
        self.name, self.peers = name, tuple(peers)
        self.role = Role.FOLLOWER
        self.term, self.voted_for, self.leader = 0, None, None
        self._random, self._election, self._heartbeat = random, election, heartbeat
        self._votes = set()
        self._wait(now)

    @property
    def due(self):
        """When :meth:`tick` has something to do next."""
        return self._due

    def tick(self, now):
        """Return what it sends because time has passed."""
        if now < self._due:
            return []
        if self.role is Role.LEADER:
            return self._beat(now)
        return self._stand(now)

    def step(self, message, now):
        """Handle a message and return the messages to send. Unsupported RPCs are dropped."""
        match message:
            case VoteRequest():
                return [self._vote(message)]
            case AppendEntriesRequest():
                return [self._append(message, now)]
            case VoteResponse():
                return self._count(message, now)
            case AppendEntriesResponse():
                self._update_term(message.term, now)
        return []

    def _vote(self, request):
        before = self.voted_for
        if request.term > self.term:  # its timer runs on
            self.term, self.voted_for, self.role = request.term, None, Role.FOLLOWER
        granted = request.term == self.term and before in (None, request.sender)
        if granted:
            self.voted_for = request.sender
        return VoteResponse(self.term, self.name, request.sender, granted)

    def _append(self, request, now):
        success = request.term >= self.term
        if success:
            self.term, self.voted_for = request.term, None
            self.role, self.leader = Role.FOLLOWER, request.sender
            self._wait(now)
        return AppendEntriesResponse(self.term, self.name, request.sender, success)

    def _count(self, response, now):
        self._update_term(response.term, now)
        if self.role is not Role.CANDIDATE or response.term != self.term or not response.granted:
            return []
        self._votes.add(response.sender)
        if 2 * len(self._votes) <= len(self.peers) + 1:
            return []
        self.role, self.leader = Role.LEADER, self.name
        return self._beat(now)

    def _update_term(self, term, now):
        """Step down on a response with a higher term."""
        if term > self.term:
            self.term, self.voted_for, self.role = term, None, Role.FOLLOWER
            self._wait(now)

    def _stand(self, now):
        self.role, self.leader = Role.CANDIDATE, None
        self.term += 1
        self.voted_for = self.name
        self._votes = {self.name}
        self._wait(now)
        return [VoteRequest(self.term, self.name, peer, 0, 0, keeps_log=False) for peer in self.peers]

    def _beat(self, now):
        self._due = now + self._heartbeat
        return [AppendEntriesRequest(self.term, self.name, peer, 0, 0) for peer in self.peers]

    def _wait(self, now):
        self._due = now + self._random.uniform(*self._election)

    def __repr__(self):
        return f"<OrbitRsRaft {self.name} {self.role.value} of term {self.term}>"
