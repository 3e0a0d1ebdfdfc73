"""Minimal parsers for PromQL queries and Prometheus rule files."""

import json
import re

__all__ = ["asked_for", "read_rules"]

_TEXT = re.compile(r'"(?:[^"\\]|\\.)*"')
_RANGE = re.compile(r"\[[^]]*]")
_GROUPING = re.compile(r"\b(?:by|without|on|ignoring|group_left|group_right)\s*\(([^)]*)\)")
_METRIC = re.compile(r"\b([a-zA-Z_:][\w:]*)\b(?!\s*\()(?:\s*\{([^}]*)})?")
_WORDS = {"and", "bool", "offset", "or", "unless"}


def asked_for(query):
    """Return the names of the metrics and those of the labels that a PromQL query has."""
    query = _RANGE.sub("", _TEXT.sub('""', query))
    labels = {label for names in _GROUPING.findall(query) for label in re.findall(r"\w+", names)}
    metrics = set()
    for name, matchers in _METRIC.findall(_GROUPING.sub("", query)):
        if name not in _WORDS:
            metrics.add(name)
            labels.update(re.findall(r"(\w+)\s*(?:=|!)", matchers))
    return metrics, labels


def read_rules(text):
    """Return what a file of rules holds: the part of YAML that ours are written in, and an error for any other."""
    lines = [(len(line) - len(line.lstrip()), line.strip()) for line in text.splitlines()]
    lines = [(indent, line) for indent, line in lines if line and not line.startswith("#")]
    value = _block(lines, 0)
    assert not lines, f"invalid indentation: {lines[0]}"
    return value


def _block(lines, indent):
    if lines[0][1].startswith("- "):
        items = []
        while lines and lines[0] == (indent, lines[0][1]) and lines[0][1].startswith("- "):
            lines[0] = indent + 2, lines[0][1][2:]
            items.append(_block(lines, indent + 2))
        return items
    found = {}
    while lines and lines[0][0] == indent:
        name, colon, value = lines.pop(0)[1].partition(":")
        assert colon, f"expected a key: {name}"
        assert name not in found, f"{name} is there twice"
        found[name] = _scalar(value.strip()) if value else _block(lines, lines[0][0])
    return found


def _scalar(text):
    if text.startswith('"'):
        return json.loads(text)
    assert not re.search(r": | #|^[\[{&*!|>%@`']", text), f"this needs quotes: {text}"
    return text
