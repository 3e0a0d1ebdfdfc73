"""Finds the security settings of a node that have no effect.

A setting that demands a protection which cannot be given is an error, raised where its section is built. One that is
merely unused gets a warning, whose text comes from here.

These are errors:

- ``client_verification`` or ``security.private_key``, without a certificate.
- ``client_verification = "none"`` that overrides its variable.
- A placeholder such as ``${SECRET}`` in ``secrets``.
- ``trust_loopback = false`` with loopback in ``trusted``, or with the Raft directory and no node identity.
- ``ORBIT_NET_SECURITY_CLIENT_VERIFICATION=required``, if ``orbit-net serve`` runs a plain server without TLS.
- A protection in ``[security]``, if the application of ``orbit-net serve`` builds its node without security or without
  the demanded TLS.
- ``node.anonymous = false`` without ``[security]``, or if that application builds its node without it.
- A ``ca`` without ``client_verification``, unless the node has another means to authenticate its peers.

These get a warning:

- Other security variables, if ``orbit-net serve`` runs a plain server.
- A misspelt security variable, ``ORBIT_NET_CONFIG`` or ``ORBIT_NET_NODE_NAME``, on a plain server.
- ``authorize``, on a node that has your own services but neither ``authenticate`` nor an interceptor.
- A certificate that does not name its node, if the node has peers and no other identity.
- ``authenticate`` with loopback in ``trusted``.
- A ``[security]`` with only ``secrets = []``.
- ``minimum_version`` or ``directory.private_key``, without a certificate.
- ``ClusterSecurity.tls`` of a service whose server has no ``tls=``.
- A security variable that the file or the program overrides.
- etcd's credentials without etcd, ``directory.protected`` without a key space, or access keys of ``[web]`` without
  ``enabled``.
"""

from __future__ import annotations

import logging
import re
from typing import TYPE_CHECKING, Final

from orbit_net._orbit_node.node.configuration.access import has_foreign_certificate
from orbit_net._orbit_node.node.configuration.errors import ConfigIssue
from orbit_net._orbit_node.node.configuration.keys import KEYS
from orbit_net._orbit_node.node.configuration.sources import DEFAULT
from orbit_net._transports.common.auth.cluster_security import (
    authenticates_nodes,
    includes_loopback,
    node_uri,
    trusts_loopback,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from orbit_net._orbit_node.node.configuration.config import NodeConfig
    from orbit_net._orbit_node.node.configuration.sources import Settings
    from orbit_net.security import ClusterSecurity

_log: Final = logging.getLogger("orbit_net.security")

_NEED_CERTIFICATE: Final = ("security.password", "security.minimum_version")
_OF_ETCD: Final = ("user", "password", "ca", "certificate", "private_key")
_OF_WEB: Final = ("allowed_hosts", "cors_origins", "cors_credentials", "internal_services", "trusted_proxies")
SECURITY_KEYS: Final = (
    "node.anonymous",
    *(name for name in KEYS if name.startswith("security.")),
    *(f"directory.{name}" for name in (*_OF_ETCD, "protected")),
    *(f"web.{name}" for name in _OF_WEB),
)
"""The keys that decide who gets access."""
_WAIVERS: Final = (("node.anonymous", True), ("directory.protected", False), ("security.trust_loopback", True))
_PLACEHOLDER: Final = re.compile(r"\$\{\w+(:?[-?].*)?\}|\$\(.+\)|\$[A-Z_]+|\{\{.+\}\}|replace with .+")
"""A variable that a shell or template was meant to expand, or the manual's sample of a secret."""


def warn(texts: Iterable[str]) -> None:
    """Log each finding."""
    for text in texts:
        _log.warning("check the security settings: %s", text)


def changed_keys(settings: Settings) -> list[str]:
    """Return the security keys that have neither their default value, nor one that only waives a protection."""
    values = {name: settings.keys[name].value for name in SECURITY_KEYS}
    return [name for name, value in values.items() if value != KEYS[name].default and (name, value) not in _WAIVERS]


def unsafe_keys(settings: Settings) -> Iterator[ConfigIssue]:
    """Yield an error for each value that would admit callers whom the settings seem to keep out."""
    secrets, verification = settings.keys["security.secrets"], settings.keys["security.client_verification"]
    if any(isinstance(secret, str) and _PLACEHOLDER.fullmatch(secret) for secret in secrets.value):
        text = "security.secrets has a placeholder or an unexpanded variable, which anyone can guess: use random bytes"
        yield ConfigIssue("security.secrets", text, secrets.place)
    if verification.ignores_variable and verification.value == "none":
        text = "security.client_verification is 'none', which overrides its environment variable: remove one of them"
        yield ConfigIssue("security.client_verification", text, verification.place)
    anonymous = settings.keys["node.anonymous"]
    if anonymous.value is False and not any(name.startswith("security.") for name in changed_keys(settings)):
        text = "node.anonymous = false needs [security], by which clients authenticate: set security.secrets"
        yield ConfigIssue("node.anonymous", text, anonymous.place)


def unused_keys(settings: Settings) -> Iterator[str]:
    """Describe the values that do not get from the file and the environment into a ``NodeConfig``."""
    keys = settings.keys
    for name in changed_keys(settings):
        if name in _NEED_CERTIFICATE and not keys["security.certificate"].value:
            yield f"{name} has no effect without security.certificate: the node serves plaintext"
        if name.startswith("web.") and keys["web.enabled"].place == DEFAULT:
            yield f"{name} has no effect without web.enabled"
    for name in SECURITY_KEYS:
        if keys[name].ignores_variable:
            yield f"${KEYS[name].variable} has no effect: {keys[name].place} sets {name}, and takes precedence"
    secrets = keys["security.secrets"]
    stated = [name for name in SECURITY_KEYS if name.startswith("security.") and keys[name].place != DEFAULT]
    if stated == ["security.secrets"] and not secrets.value:
        yield f"security.secrets ({secrets.place}) is empty, so it authenticates no node"


def unused_settings(config: NodeConfig, *, serves_keyspace: bool) -> Iterator[str]:
    """Describe the settings that a node with this configuration does not use, or that another one defeats."""
    directory = config.directory
    for name in _OF_ETCD:
        if getattr(directory, name) is not None and directory.kind != "etcd":
            yield f"directory.{name} applies only to an external etcd; the node's own port is set up in [security]"
    if directory.kind == "etcd" and directory.private_key is not None and directory.certificate is None:
        yield "directory.private_key has no effect without directory.certificate"
    if directory.protected and not serves_keyspace:
        yield "directory.protected has no effect: this node serves no key space"
    elif directory.protected and config.security is None:
        yield "directory.protected needs [security]: the node will not start unless the program adds it"
    if config.security is not None:
        yield from _unused_security(config, config.security)
        yield from _foreign_certificate(config, config.security)


def _unused_security(config: NodeConfig, security: ClusterSecurity) -> Iterator[str]:
    if security.allow is not None and not authenticates_nodes(security):
        yield "ClusterSecurity.allow has no effect: no peer can authenticate as a node"
    if security.identify is not None and security.trusted:
        yield "security.trusted admits no node, because ClusterSecurity.identify alone decides"
    has_local_proxy = config.web is not None and includes_loopback(config.web.trusted_proxies)
    if has_local_proxy and trusts_loopback(security) and security.authorize is None:
        yield (
            "web.trusted_proxies names a proxy on this machine, whose clients all count as operators: "
            "set security.trust_loopback = false"
        )


def _foreign_certificate(config: NodeConfig, security: ClusterSecurity) -> Iterator[str]:
    """Describe a certificate that is the node's only means to authenticate, and does not name the node."""
    has_peers = config.directory.kind == "etcd" or any(name != config.node_id.key for name in config.peers)
    if has_peers and not security.trusted and has_foreign_certificate(config):
        yield (
            "security.certificate does not name this node, so its peers will reject it and cannot reach its actors: "
            f"use one with the URI {node_uri(config.node_id)}, or set security.secrets"
        )
