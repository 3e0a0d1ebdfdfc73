"""Completes a generated message class: its deferred dataclass, and the behaviour of its oneofs."""
