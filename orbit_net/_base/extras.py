"""Builds the install command that error messages suggest when an optional dependency is missing."""


def install_command(extra: str) -> str:
    """Return the command that installs an extra. It uses a path: the project is not on PyPI under its name."""
    return f"pip install '/path/to/orbit_net[{extra}]'"
