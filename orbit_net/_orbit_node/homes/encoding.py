"""Serializes the map of which node stores each shard of the transactional state."""

from __future__ import annotations

from orbit_net._orbit_node.homes.core import View
from orbit_net._orbit_node.homes.record import Home
from orbit_net._orbit_node.homes.starts import StartsReport
from orbit_net.errors import ConfigurationError, DecodeError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.node import HomesView, ShardHome, Starts


def view_to_proto(view: View, starts: StartsReport | None = None) -> HomesView:
    """Return the message of a view. Only an exchange of views has ``starts``."""
    homes = [
        ShardHome(shard=str(shard), node=str(home.node), log_id=home.log_id, version=home.version)
        for shard, home in sorted(view.homes.items())
    ]
    message = HomesView(
        node=str(view.node), origin=view.origin, homes=homes, recorded=view.recorded, fresh=view.fresh, used=view.used
    )
    if starts is not None:
        message.starts = Starts(
            log_id=starts.log_id,
            announced=list(starts.announced),
            recorded=dict(starts.recorded),
            step=starts.step,
            recorded_steps=dict(starts.recorded_steps),
        )
    return message


def starts_from_proto(message: HomesView) -> StartsReport:
    """Return the report of starts in a message."""
    starts = message.starts or Starts()
    return StartsReport(
        starts.log_id, tuple(starts.announced), dict(starts.recorded), starts.step, dict(starts.recorded_steps)
    )


def view_from_proto(message: HomesView | None) -> View:
    """Return the view in a message. Raises :class:`DecodeError`."""
    if message is None or not message.homes:
        raise DecodeError("invalid shard map of transactional state: HomesView.homes is empty")
    try:
        homes = {
            NodeId.parse(one.shard): Home(NodeId.parse(one.node), one.log_id, one.version) for one in message.homes
        }
        return View(NodeId.parse(message.node), homes, message.origin, message.recorded, message.fresh, message.used)
    except ConfigurationError as error:
        raise DecodeError(f"invalid node name in the shard map of transactional state: {error}") from error
