"""Checks that the server or node which ``orbit-net serve`` runs has the security that its file and variables demand.

A plain server reads no configuration, and an application may build its own node from another one.
"""

from __future__ import annotations

import os
from difflib import get_close_matches
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from orbit_net._base.switches import FILE_VARIABLE
from orbit_net._orbit_node.node.configuration.keys import KEYS, PREFIX, REQUIRED
from orbit_net._orbit_node.node.configuration.sources import read_settings
from orbit_net._orbit_node.node.configuration.unused import SECURITY_KEYS, changed_keys, unused_keys, warn
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from orbit_net._orbit_node.node.configuration.config import NodeConfig
    from orbit_net._orbit_node.node.configuration.sources import Settings

_OF_TLS: Final = ("certificate", "private_key", "password", "ca", "client_verification", "minimum_version")
_ATTRIBUTES: Final = {
    "security.secrets": "security.secret",
    **{f"security.{name}": f"security.tls.{name}" for name in _OF_TLS},
}
"""The attribute of ``NodeConfig`` for each key that has another name there."""
_MISSPELLING: Final = 0.85
"""The similarity of a variable's name with about one wrong letter in seven. Others may be the application's own."""


def check_server(*, may_have_tls: bool) -> None:
    """Raise :class:`ConfigurationError` if a variable requires client certificates of a plaintext server.

    Other variables get a warning: a server that calls a cluster may share the nodes' certificate and secrets.
    """
    settings = read_settings(None, os.environ, {})
    invalid = [mistake.key for mistake in settings.mistakes if mistake.key in SECURITY_KEYS]
    for name in (*changed_keys(settings), *invalid):
        text = f"${KEYS[name].variable} applies only to a cluster node"
        if not may_have_tls and _requires_certificates(name, settings):
            raise ConfigurationError(
                f"{text}, and this server would serve plaintext: set $ORBIT_NET_NODE_NAME, pass --config, "
                "let the application create a Server with tls=, or unset the variable for this server"
            )
        is_plaintext = name == "security.certificate" and not may_have_tls
        warn([f"{text}: this server serves plaintext" if is_plaintext else text])
    _warn_of_misspellings(settings)


def _warn_of_misspellings(settings: Settings) -> None:
    """Warn of unknown variables that resemble one which would secure the server, or make it a node."""
    variables = [FILE_VARIABLE, *(KEYS[name].variable for name in (REQUIRED, *SECURITY_KEYS))]
    known = [variable.removeprefix(PREFIX) for variable in variables]
    for mistake in settings.mistakes:
        if mistake.key.startswith(PREFIX):
            matches = get_close_matches(mistake.key.removeprefix(PREFIX), known, 1, _MISSPELLING)
            warn(f"${mistake.key} is not known; the nearest is ${PREFIX}{match}" for match in matches)


def check_node(settings: Settings, loaded: NodeConfig | None, used: NodeConfig) -> None:
    """Raise :class:`ConfigurationError` if a node lacks the protection that ``settings`` demand. Warn of unused keys.

    ``loaded`` is the configuration that the command has built from ``settings``, and ``used`` is the node's.
    """
    if loaded is not None:
        warn(unused_keys(settings))
    security = used.security
    for name in changed_keys(settings):
        if _is_set(name, used) or (loaded is not None and not _is_set(name, loaded)):
            continue
        text = f"{name} ({settings.keys[name].place}) has no effect: the application builds its OrbitNode without it"
        if name == "security.certificate" or _requires_certificates(name, settings):
            is_open = security is None or security.tls is None
        elif name == "node.anonymous":
            is_open = True
        else:
            is_open = security is None and name in ("security.secrets", "security.trusted", "security.trust_loopback")
        if is_open:
            raise ConfigurationError(f"{text}; use a factory that takes the NodeConfig, or remove the setting")
        warn([text])


def _requires_certificates(name: str, settings: Settings) -> bool:
    return name == "security.client_verification" and settings.keys[name].value == "required"


def _is_set(name: str, config: NodeConfig) -> bool:
    try:
        return attrgetter(_ATTRIBUTES.get(name, name))(config) not in (None, KEYS[name].default)
    except AttributeError:  # its section is None
        return False
