"""Keeps Raft safe over a transport that carries only the fields of Orbit-RS's messages, here called *basic* messages.

A request's ``context`` is a serial number. A response that repeats it shows that the transport carries whole messages.
Otherwise the sender restores the missing fields from its request, and marks its further requests with the context 0:

- A pre-vote arrives as a real vote request. The vote binds the voter, but the candidate counts it only as a pre-vote.
- Success acknowledges the request's entries. A heartbeat is answered without waiting for the disk, so it acknowledges
  no more than ``last_log_index``, which a follower limits to what is durable.
- A follower that rejects what it has acknowledged has lost its log. The sender gives it a new log ID, and flags it as
  a newcomer until the leader admits it.
- A newcomer cannot flag its votes, so it denies them. Nor does it learn of its admission, so it ends that state itself,
  once it has stored all that the leader has committed.
- The membership in an entry would be lost, so such an entry is not sent.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit_net._transports.common.model.frozen import replacer
from orbit_net._transports.raft.convert import ANY_TERM
from orbit_net._transports.raft.core.messages import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    VoteRequest,
    VoteResponse,
)
from orbit_net.errors import DecodeError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._transports.raft.core.raft import RaftCore

Request: TypeAlias = VoteRequest | AppendEntriesRequest
Response: TypeAlias = VoteResponse | AppendEntriesResponse

# These also copy the subclasses in orbit_rs, which dataclasses.replace() cannot.
_with_last_log_term: Final = replacer(VoteRequest, "last_log_term")
_with_admitted_log: Final = replacer(AppendEntriesRequest, "admitted_log")
_with_keeps_log: Final = replacer(AppendEntriesRequest, "keeps_log")


class PeerLink:
    """The sender's side: matches the responses of one peer to their requests, and completes them."""

    def __init__(self) -> None:
        self.is_complete = False
        self.is_basic = False
        """Both are false until the first response."""
        self.leader_term = 0
        """The last term in which this node has sent AppendEntries."""
        self._serial = 0
        self._commit = 0
        self._match = 0
        self._log_id = 1
        self._is_newcomer = False

    async def exchange(self, request: Request, call: Callable[[Request], Awaitable[Response]]) -> Response:
        """Send ``request`` by ``call``. Raises :class:`DecodeError` for a response that belongs to another request."""
        if isinstance(request, VoteRequest):
            return await self._exchange_vote(request, call)
        return await self._exchange_entries(request, call)

    async def _exchange_vote(self, request: VoteRequest, call: Callable[[Request], Awaitable[Response]]) -> Response:
        context = self._next_context()
        response = await call(replace(request, context=context))
        assert isinstance(response, VoteResponse)
        is_other_term = response.granted and response.term != request.term
        self._check(request, response, context, is_foreign=is_other_term or response.pre_vote > request.pre_vote)
        if context and self.is_basic and not request.pre_vote:
            # If only the response was cut, a newcomer has granted this vote in the belief that it was flagged.
            return await self._exchange_vote(request, call)
        return replace(
            response, sender=request.target, target=request.sender, pre_vote=request.pre_vote, context=request.context
        )

    async def _exchange_entries(
        self, request: AppendEntriesRequest, call: Callable[[Request], Awaitable[Response]]
    ) -> Response:
        if request.term > self.leader_term:
            self.leader_term, self._match = request.term, 0
        if request.admitted_log == self._log_id:
            self._is_newcomer = False
        # A heartbeat's commit index ends at its previous entry. A newcomer needs the real one.
        self._commit = max(self._commit, request.leader_commit)
        commit = self._commit if self.is_basic else request.leader_commit
        context, acknowledged, log_id = self._next_context(), self._match, self._log_id
        response = await call(replace(request, context=context, leader_commit=commit))
        assert isinstance(response, AppendEntriesResponse)
        is_same_term = response.term == request.term
        self._check(request, response, context, is_foreign=response.success and not is_same_term)
        if not response.context:
            response = _with_match(request, response)
            if is_same_term and request.term == self.leader_term and log_id == self._log_id:
                self._track_log(response, acknowledged)
                log_id = self._log_id
            if not response.log_id:
                response = replace(response, log_id=log_id, newcomer=self._is_newcomer)
        # Heartbeat rounds are numbered per term, and this node may also be the leader of the response's term.
        round_ = request.context if is_same_term else 0
        return replace(response, sender=request.target, target=request.sender, context=round_)

    def _next_context(self) -> int:
        self._serial += 1
        return 0 if self.is_basic else self._serial

    def _check(self, request: Request, response: Response, context: int, *, is_foreign: bool) -> None:
        if is_foreign or response.context not in (0, context):
            raise DecodeError(f"the response of {request.target} belongs to another Raft request")
        self.is_basic = self.is_basic or not response.context
        self.is_complete = not self.is_basic

    def _track_log(self, response: AppendEntriesResponse, acknowledged: int) -> None:
        """Detect a lost log. ``acknowledged`` is the match index from before the request was sent."""
        if response.success:
            self._match = max(self._match, response.match)
        elif 0 < response.rejected <= acknowledged:
            self._log_id += 1
            self._match = 0
            self._is_newcomer = True


def _with_match(request: AppendEntriesRequest, response: AppendEntriesResponse) -> AppendEntriesResponse:
    """Derive the match index, or after a rejection the hint, from the request and the length of the follower's log."""
    previous = request.prev_log_index
    if not response.success:
        hint = max(0, min(previous - 1, response.last_log_index))
        return replace(response, match=hint, match_term=ANY_TERM, rejected=previous)
    if request.entries:
        return replace(response, match=previous + len(request.entries))
    return replace(response, match=min(previous, response.last_log_index))


def completed_request(request: Request, core: RaftCore) -> Request:
    """The receiver's side: return what ``core`` should process for a basic request."""
    if isinstance(request, VoteRequest):
        # Less recent than any log, so the vote is denied. The core still notes that the cluster exists.
        return _with_last_log_term(request, -1) if core.newcomer and request.last_log_index else request
    if not request.keeps_log and request.sender not in core.eligibility.logless:
        request = _with_keeps_log(request, True)  # an early heartbeat looks like one of Orbit-RS
    if core.newcomer and _has_caught_up(request, core):
        request = _with_admitted_log(request, core.log.log_id)
    return request


def _has_caught_up(request: AppendEntriesRequest, core: RaftCore) -> bool:
    """Return whether the log durably holds the leader's commit index, and that is from the leader's own term."""
    log, commit = core.log, request.leader_commit
    return commit <= log.stable and log.term(commit) == request.term
