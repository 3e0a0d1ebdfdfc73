"""Skips. In CI a test may be skipped only if it does not apply: a missing program or package is a failure there."""

import os

import pytest

__all__ = ["missing"]


def missing(reason):
    """Skip the test because something it needs is not installed, or fail it in CI."""
    (pytest.fail if os.environ.get("CI") else pytest.skip)(reason)
