"""The programs in ``tests/releases/changes``, and the changelog entries and outputs that their docstrings name."""

import ast
import re

from support.releases import ROOT

PROGRAMS = {
    path: ast.get_docstring(ast.parse(path.read_text("utf-8")))
    for path in sorted(ROOT.glob("tests/releases/changes/[a-z]*.py"))
}


def claims(program):
    return re.findall(r"^Changed in ([\d.]+): (.+)", PROGRAMS[program], re.MULTILINE)


def outputs(program):
    return dict(re.findall(r"^([\d.]+|now): (.+)", PROGRAMS[program], re.MULTILINE))


def without_program(version, entries):
    starts = tuple(start for program in PROGRAMS for named, start in claims(program) if named == version)
    return [entry for entry in entries if not entry.startswith(starts)]
