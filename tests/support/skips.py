"""A pytest plugin that tells two kinds of skip apart.

A case that does not apply to this event loop, interpreter or system has a reason that starts with ``not applicable``.
It is counted but not listed. Any other skip means that a program or a package is missing, which is a failure when the
environment variable ``CI`` is set.
"""

import os

import pytest

_NOT_APPLICABLE = "not applicable"


def _reason(report):
    """Return why a test or a module was skipped, or None if it was not."""
    if report.skipped and not hasattr(report, "wasxfail"):
        return report.longrepr[2].removeprefix("Skipped: ")
    return None


def _failed_if_missing(report):
    reason = _reason(report)
    if os.environ.get("CI") and reason is not None and not reason.startswith(_NOT_APPLICABLE):
        report.outcome, report.longrepr = "failed", f"CI is set, so this must not be skipped: {reason}"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    return _failed_if_missing((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report():
    return _failed_if_missing((yield))


@pytest.hookimpl(tryfirst=True)
def pytest_report_teststatus(report):
    if (_reason(report) or "").startswith(_NOT_APPLICABLE):
        return _NOT_APPLICABLE, "-", "NOT APPLICABLE"
    return None
