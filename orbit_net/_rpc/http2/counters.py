"""Stream and message counters of an HTTP/2 connection, as channelz reports them."""

from __future__ import annotations


class Counters:
    """The counters of one connection, or the sum of several. Timestamps are Unix times set by the driver, 0 for never.

    Of the ``opened`` streams, ``failed`` were reset or lost, and ``refused`` ended normally with an error status. A
    message counts as sent when it is queued. ``goaway`` is the error code of the peer's last GOAWAY, or None.
    """

    __slots__ = (
        "failed",
        "goaway",
        "keepalives",
        "messages_received",
        "messages_sent",
        "opened",
        "opened_at",
        "received_at",
        "refused",
        "sent_at",
    )

    def __init__(self) -> None:
        self.opened = 0
        self.failed = 0
        self.refused = 0
        self.messages_sent = 0
        self.messages_received = 0
        self.keepalives = 0
        self.opened_at = 0.0
        self.sent_at = 0.0
        self.received_at = 0.0
        self.goaway: int | None = None

    def add(self, other: Counters) -> None:
        """Add another connection's counters to these."""
        self.opened += other.opened
        self.failed += other.failed
        self.refused += other.refused
        self.messages_sent += other.messages_sent
        self.messages_received += other.messages_received
        self.keepalives += other.keepalives
        self.opened_at = max(self.opened_at, other.opened_at)
        self.sent_at = max(self.sent_at, other.sent_at)
        self.received_at = max(self.received_at, other.received_at)
        self.goaway = other.goaway if other.goaway is not None else self.goaway

    def __repr__(self) -> str:
        streams = f"{self.opened} streams, {self.failed} failed, {self.refused} refused"
        return f"<Counters {streams}, {self.messages_sent} messages sent, {self.messages_received} received>"
