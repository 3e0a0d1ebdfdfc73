"""Conversion between the Raft algorithm's internal messages and the ``orbit.consensus`` protobuf messages."""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache
from itertools import repeat
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.codec.generators.lists import new_messages
from orbit_net._transports.common.model.frozen import LONG_LIST, builder, list_builder
from orbit_net._transports.common.model.message import context_of
from orbit_net._transports.group.entries import ENABLE, ENABLE_MARK
from orbit_net._transports.raft.core.messages import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    Entry,
    InstallSnapshot,
    Message,
    Snapshot,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from orbit_net._transports.raft.core.outcomes import OutcomeQuery, OutcomeReport
from orbit_net._transports.raft.core.rejected_messages import HIGHEST
from orbit_net._transports.raft.forwarding.messages import ForwardRequest, ForwardResponse
from orbit_net._transports.raft.storage.encoding import (
    check_name,
    decode_entries,
    decode_membership,
    encode_entries,
    membership_field,
)
from orbit_net.errors import ConfigurationError, DecodeError, EncodeError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.consensus import (
    AppendEntriesRequestProto,
    AppendEntriesResponseProto,
    ForwardRequestProto,
    ForwardResponseProto,
    LogEntryProto,
    OutcomeQueryProto,
    OutcomeReportProto,
    PeerMessageProto,
    TimeoutNowProto,
    VoteRequestProto,
    VoteResponseProto,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net.proto.orbit.consensus import SnapshotChunkProto


_NO_OP: Final = '"HeartBeat"'
_SHARES_ALL: Final = 2
"""Without this in a response, a follower of 0.14.0 sends each request alone."""
ANY_TERM: Final = 2**63
"""The term of a hint that names none: every entry up to its index may match."""

_new_entry: Final = builder(Entry)
_new_entries: Final = list_builder(Entry)
_new_request: Final = builder(AppendEntriesRequest)
_ENABLE: Final = ENABLE.decode()
_new_response: Final = builder(AppendEntriesResponse)


@lru_cache(256)  # every message repeats one of a few short names
def node_name(text: str) -> str:
    """Return the canonical form of a node name. Raises :class:`DecodeError`."""
    try:
        return str(NodeId.parse(check_name(text)))
    except ConfigurationError as error:
        raise DecodeError(f"invalid node name {text[:100]!r}: {error}") from error


def vote_to_proto(request: VoteRequest) -> VoteRequestProto:
    """Encode a vote request."""
    return VoteRequestProto(
        term=request.term,
        candidate_id=request.sender,
        last_log_index=request.last_log_index,
        last_log_term=request.last_log_term,
        pre_vote=request.pre_vote,
        transfer=request.transfer,
        context=request.context,
        keeps_log=request.keeps_log,
        claim=request.claim,
    )


def vote_from_proto(message: VoteRequestProto, target: str) -> VoteRequest:
    """Decode a vote request addressed to ``target``."""
    return VoteRequest(
        message.term,
        node_name(message.candidate_id),
        target,
        message.last_log_index,
        message.last_log_term,
        message.pre_vote,
        message.transfer,
        message.context,
        message.keeps_log,
        message.claim,
    )


def vote_response_to_proto(response: VoteResponse) -> VoteResponseProto:
    """Encode a vote response."""
    return VoteResponseProto(
        term=response.term,
        vote_granted=response.granted,
        voter_id=response.sender,
        pre_vote=response.pre_vote,
        context=response.context,
        keeps_log=response.keeps_log,
        newcomer=response.newcomer,
        claim=response.claim,
        has_log=response.has_log,
    )


def vote_response_from_proto(message: VoteResponseProto, target: str) -> VoteResponse:
    """Decode a vote response addressed to ``target``."""
    return VoteResponse(
        message.term,
        node_name(message.voter_id),
        target,
        message.vote_granted,
        message.pre_vote,
        message.context,
        message.keeps_log,
        message.newcomer,
        message.claim,
        message.has_log,
    )


def append_to_proto(request: AppendEntriesRequest, *, packed: bool = False) -> AppendEntriesRequestProto:
    """Encode an AppendEntries request. Only orbit_net peers understand ``packed`` entries."""
    # The packed form is the storage format, which has no field for the trace context.
    if packed:
        for entry in request.entries:
            packed = packed and not entry.context
    return AppendEntriesRequestProto(
        term=request.term,
        leader_id=request.sender,
        prev_log_index=request.prev_log_index,
        prev_log_term=request.prev_log_term,
        entries=[] if packed else _entries_to_proto(tuple(request.entries)),
        leader_commit=request.leader_commit,
        context=request.context,
        packed_entries=encode_entries(request.entries) if packed else b"",
        admitted_log=request.admitted_log,
    )


def append_from_proto(message: AppendEntriesRequestProto, target: str) -> AppendEntriesRequest:
    """Decode an AppendEntries request. Raises :class:`DecodeError` if its indexes or terms are out of order."""
    entries: Sequence[Entry] = decode_entries(message.packed_entries)
    # Orbit-RS does not send the packed form.
    if message.entries:
        entries = _entries_from_proto(message.entries)
    # The core relies on consecutive indexes and non-decreasing terms: a misplaced entry would be committed at the wrong
    # index, and an inflated term would win elections.
    term = 0
    for place, entry in enumerate(entries, message.prev_log_index + 1):
        if entry.index != place or not term <= entry.term <= message.term:
            raise DecodeError(
                f"invalid AppendEntries request: got entry {entry.index} of term {entry.term}, expected {place} "
                f"of term {term} to {message.term}"
            )
        term = entry.term
    return _new_request(
        message.term,
        node_name(message.leader_id),
        target,
        message.prev_log_index,
        message.prev_log_term,
        tuple(entries),
        message.leader_commit,
        message.context,
        message.admitted_log,
        keeps_log=True,
    )


def append_response_to_proto(response: AppendEntriesResponse) -> AppendEntriesResponseProto:
    """Encode an AppendEntries response."""
    return AppendEntriesResponseProto(
        term=response.term,
        success=response.success,
        follower_id=response.sender,
        last_log_index=response.last_log_index,
        match_index=response.match,
        match_term=response.match_term,
        rejected_index=response.rejected,
        context=response.context,
        hinted=response.keeps_log,
        log_id=response.log_id,
        newcomer=response.newcomer,
    )


def append_response_from_proto(
    message: AppendEntriesResponseProto, target: str, request: AppendEntriesRequest | None = None
) -> AppendEntriesResponse:
    """Decode an AppendEntries response addressed to ``target``.

    An Orbit-RS response has no match index, so that is derived from ``request``.
    """
    match, term = message.match_index, message.match_term
    rejected, context = message.rejected_index, message.context
    # Orbit-RS sends only success and its log length. Success covers all entries of the request. A rejection concerns
    # the previous entry, and the follower's log may end before that.
    if not message.hinted:
        if request is None:
            raise DecodeError("cannot decode an AppendEntries response that has no match index without its request")
        context, rejected, term = request.context, request.prev_log_index, ANY_TERM
        match = rejected + len(request.entries) if message.success else min(rejected, message.last_log_index + 1) - 1
    return _new_response(
        message.term,
        node_name(message.follower_id),
        target,
        message.success,
        max(match, 0),
        term,
        rejected,
        message.last_log_index,
        context,
        message.hinted,
        message.log_id,
        message.newcomer,
    )


def snapshot_from_proto(head: SnapshotChunkProto, target: str) -> InstallSnapshot:
    """Decode the header chunk of a snapshot, without data. Raises :class:`DecodeError` if it is invalid."""
    membership = decode_membership(head.membership)
    if membership is None:
        raise DecodeError("the received Raft snapshot has no membership")
    if not (0 < head.last_index < HIGHEST and head.last_term <= head.term):
        raise DecodeError(f"invalid snapshot in term {head.term}: last index {head.last_index}, term {head.last_term}")
    snapshot = Snapshot(head.last_index, head.last_term, membership)
    return InstallSnapshot(head.term, node_name(head.leader_id), target, snapshot, head.context)


def message_to_proto(message: Message | ForwardResponse | OutcomeReport) -> PeerMessageProto:
    """Encode a message for the ``Exchange`` stream."""
    match message:
        case VoteRequest():
            return PeerMessageProto(vote_request=vote_to_proto(message))
        case VoteResponse():
            return PeerMessageProto(vote_response=vote_response_to_proto(message))
        case AppendEntriesRequest():
            return PeerMessageProto(append_request=append_to_proto(message, packed=True))
        case AppendEntriesResponse():
            return PeerMessageProto(append_response=append_response_to_proto(message))
        case TimeoutNow():
            order = TimeoutNowProto(term=message.term, leader_id=message.sender, successor=message.successor)
            return PeerMessageProto(timeout_now=order)
        case ForwardResponse():
            return PeerMessageProto(forward_response=_forward_response_to_proto(message))
        case OutcomeReport():
            return PeerMessageProto(outcome_report=_outcome_report_to_proto(message))
        case InstallSnapshot():
            raise DecodeError(
                "a Raft snapshot cannot be sent on the Exchange message stream: it needs the InstallSnapshot RPC"
            )


def message_from_proto(message: PeerMessageProto, target: str) -> Message:
    """Decode a message of the ``Exchange`` stream. Raises :class:`DecodeError` if it is empty."""
    if message.append_request is not None:
        return append_from_proto(message.append_request, target)
    if message.append_response is not None:
        return append_response_from_proto(message.append_response, target)
    if message.vote_request is not None:
        return vote_from_proto(message.vote_request, target)
    if message.vote_response is not None:
        return vote_response_from_proto(message.vote_response, target)
    if message.timeout_now is not None:
        order = message.timeout_now
        successor = node_name(order.successor) if order.successor else target
        return TimeoutNow(order.term, node_name(order.leader_id), target, successor=successor)
    raise DecodeError("unknown Raft message type")


def forward_to_proto(request: ForwardRequest) -> PeerMessageProto:
    """Encode a forwarded request for the ``Exchange`` stream."""
    message = ForwardRequestProto(
        term=request.term,
        member_id=request.sender,
        session=request.session,
        number=request.number,
        entries=[
            LogEntryProto(
                command=data.decode(), membership=ENABLE_MARK if data == ENABLE else b"", context=dict(context)
            )
            for data, context in request.commands
        ],
        read=request.is_read,
        accepts_unlogged=request.accepts_unlogged,
    )
    return PeerMessageProto(forward_request=message)


def forward_from_proto(message: ForwardRequestProto, target: str) -> ForwardRequest:
    """Decode a forwarded request. Raises :class:`DecodeError` if it has a membership."""
    if any(row.membership not in (b"", ENABLE_MARK) for row in message.entries):
        raise DecodeError("a change of Raft members cannot be forwarded")
    commands = [(entry.command, entry.context) for entry in _entries_from_proto(message.entries)]
    sender = node_name(message.member_id)
    if sender == target:
        raise DecodeError(f"a forwarded Raft request names its receiver, {target}, as the sender")
    return ForwardRequest(
        message.term, sender, target, message.session, message.number, commands, message.read, message.accepts_unlogged
    )


def _forward_response_to_proto(response: ForwardResponse) -> ForwardResponseProto:
    return ForwardResponseProto(
        session=response.session,
        number=response.number,
        indexes=[index for index, _ in response.outcomes],
        errors={position: error for position, (_, error) in enumerate(response.outcomes) if error},
        refusal=response.refusal,
        taken=response.taken,
        sharing=_SHARES_ALL,
        unlogged=response.unlogged.decode(),
    )


def forward_response_from_proto(message: PeerMessageProto) -> ForwardResponse:
    """Decode the response to a forwarded request. Raises :class:`DecodeError` for any other message."""
    response = message.forward_response
    if response is None:
        raise DecodeError("expected the response to a forwarded Raft request")
    outcomes = [(index, response.errors.get(position, "")) for position, index in enumerate(response.indexes)]
    refusal = response.refusal
    if not (outcomes or refusal or response.sharing):  # a handshake, whose leader could not evaluate a shared request
        refusal = "the leader runs orbit_net 0.13 or older: upgrade it to 0.14 first"
    shares_keys = response.sharing >= _SHARES_ALL
    unlogged = response.unlogged.encode()
    return ForwardResponse(response.session, response.number, outcomes, refusal, response.taken, shares_keys, unlogged)


def outcome_query_to_proto(query: OutcomeQuery) -> PeerMessageProto:
    """Encode a query about the outcome of an entry for the ``Exchange`` stream."""
    return PeerMessageProto(outcome_query=OutcomeQueryProto(member_id=query.sender, index=query.index))


def outcome_query_from_proto(message: OutcomeQueryProto, target: str) -> OutcomeQuery:
    """Decode a query addressed to ``target``."""
    return OutcomeQuery(node_name(message.member_id), target, message.index)


def _outcome_report_to_proto(report: OutcomeReport) -> OutcomeReportProto:
    return OutcomeReportProto(
        member_id=report.sender,
        index=report.index,
        last_index=report.last,
        known_from=report.known_from,
        raised=sorted(report.raised),
    )


def outcome_report_from_proto(message: PeerMessageProto, sender: str) -> OutcomeReport:
    """Decode the response to a query. Raises :class:`DecodeError` unless it is a report from ``sender``."""
    report = message.outcome_report
    if report is None or node_name(report.member_id) != sender:
        raise DecodeError(f"expected a report on the outcomes of Raft entries from {sender}")
    return OutcomeReport(sender, report.index, report.last_index, report.known_from, frozenset(report.raised))


def _entries_to_proto(entries: Sequence[Entry]) -> list[LogEntryProto]:
    """Return :func:`_entry_to_proto` of each entry. A long list of plain commands takes no call per entry."""
    if len(entries) >= LONG_LIST:
        with suppress(AttributeError, UnicodeDecodeError):
            commands = [each.command.decode() for each in entries if each.membership is None and not each.context]
            if len(commands) == len(entries) and all(commands) and _ENABLE not in commands:
                return new_messages(
                    LogEntryProto,
                    term=[each.term for each in entries],
                    index=[each.index for each in entries],
                    command=commands,
                    timestamp=[each.timestamp for each in entries],
                )
    return [_entry_to_proto(entry) for entry in entries]


def _entry_to_proto(entry: Entry) -> LogEntryProto:
    # The no-op that starts a term (§8). Orbit-RS parses every command as JSON, so send its no-op command.
    no_op = not entry.command
    try:
        command = _NO_OP if no_op else entry.command.decode()
    except (AttributeError, UnicodeDecodeError):
        command = _command_text(entry)
    membership = b"" if entry.membership is None and entry.command != ENABLE else membership_field(entry)
    context = dict(entry.context) if entry.context else {}
    # Hot path: keywords would double the cost of the constructor.
    return LogEntryProto(entry.term, entry.index, command, entry.timestamp, membership, no_op, context)


def _command_text(entry: Entry) -> str:
    """Return a command that is not UTF-8 bytes, if it is text as in Orbit-RS. Raises :class:`EncodeError`."""
    command: object = entry.command
    if isinstance(command, str):
        return command
    raise EncodeError(
        f"cannot send Raft entry {entry.index}: its command must be a str or UTF-8 bytes; encode other data, for "
        "example as JSON or Base64"
    )


def _entries_from_proto(rows: Sequence[LogEntryProto]) -> list[Entry]:
    """Return :func:`_entry_from_proto` of each row. A long list of plain commands takes no call per entry."""
    if len(rows) >= LONG_LIST:
        commands = [row.command.encode() for row in rows if not (row.no_op or row.membership or row.context)]
        if len(commands) == len(rows):
            terms = [row.term for row in rows]
            indexes = [row.index for row in rows]
            timestamps = [row.timestamp for row in rows]
            return _new_entries(len(rows), terms, indexes, commands, repeat(None), timestamps, repeat(()))
    return [_entry_from_proto(row) for row in rows]


def _entry_from_proto(message: LogEntryProto) -> Entry:
    command = b"" if message.no_op else message.command.encode()
    membership = decode_membership(message.membership) if message.membership else None
    context = context_of(message.context.items()) if message.context else ()
    return _new_entry(message.term, message.index, command, membership, message.timestamp, context)
