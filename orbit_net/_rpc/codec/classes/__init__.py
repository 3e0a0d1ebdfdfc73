"""Completes a generated message class: makes it a dataclass on first use, and keeps its oneofs to one member."""
