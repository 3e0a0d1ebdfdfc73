"""Actors that are spread over the nodes of a cluster, as an ``OrbitNode`` or an ``ActorNode`` runs them."""
