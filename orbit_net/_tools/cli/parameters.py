"""Parameter types shared by the ``orbit-net`` commands, and their adaptation to typer."""

import inspect
import re
import sys
from collections.abc import Callable, Iterable
from dataclasses import fields, is_dataclass
from functools import wraps
from typing import Annotated, Any

import typer

from orbit_net._tools.cli.option import names_of

Target = Annotated[str, typer.Argument(metavar="TARGET", help="host:port, unix:/path, http://host, https://host, …")]
"""The type of the parameter that names a server."""

Json = Annotated[bool, typer.Option("--json", help="Print JSON: one document, or one line for each of many.")]
"""The type of the parameter ``json`` that every command has."""

MaybeTarget = Annotated[
    str | None, typer.Argument(metavar="TARGET", help="A server; omit it with --proto or --protoset.")
]
Name = Annotated[str | None, typer.Argument(metavar="NAME", help="A full name, as package.Service.")]
"""The parameter types of commands that read descriptors from a server or from files."""

_EXAMPLE = re.compile(r"::\n\n(?= )")


def flat(body: Callable[..., Any]) -> Callable[..., None]:
    """Wrap a command's function for typer.

    Each dataclass parameter is expanded into one option per field, and the return value becomes the exit status.
    """
    groups: dict[str, type[Any]] = {}
    parameters: list[inspect.Parameter] = []
    for parameter in inspect.signature(body, eval_str=True).parameters.values():
        if isinstance(parameter.annotation, type) and is_dataclass(parameter.annotation):
            groups[parameter.name] = parameter.annotation
            parameters += _parameters_of(parameter.annotation)
        else:
            parameters.append(parameter)
    parameters = [parameter.replace(kind=parameter.KEYWORD_ONLY) for parameter in parameters]

    @wraps(body)
    def run(**values: Any) -> None:
        for name, kind in groups.items():
            values[name] = kind(**{field.name: values.pop(field.name) for field in fields(kind)})
        status = body(**values)
        sys.stdout.flush()  # flush here, where a broken pipe is handled
        if status:
            raise typer.Exit(status)

    run.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    return run


def _parameters_of(kind: type[Any]) -> Iterable[inspect.Parameter]:
    """Yield a parameter for each field of a dataclass, whose options are :func:`option`."""
    parameters = inspect.signature(kind, eval_str=True).parameters
    for field in fields(kind):
        names, about = names_of(field.name, field.metadata), field.metadata["help"]
        about = f"{about[0].upper()}{about[1:]}."  # typer's style is a sentence; argparse's is not
        declared = typer.Option(*names, help=about, metavar=field.metadata["metavar"], show_default=False)
        parameter = parameters[field.name]
        yield parameter.replace(annotation=Annotated[parameter.annotation, declared])


def help_text(body: Callable[..., Any]) -> str:
    """Return the docstring of a command as its help; a block after ``::`` keeps its lines."""
    paragraphs = _EXAMPLE.sub(":\n\n", inspect.getdoc(body) or "").split("\n\n")
    return "\n\n".join(f"\b\n{text}" if text.startswith("  ") else text for text in paragraphs)
