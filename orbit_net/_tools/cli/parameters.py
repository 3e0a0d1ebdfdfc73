"""What the functions of commands declare, and what typer is told of it."""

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

MaybeTarget = Annotated[str | None, typer.Argument(metavar="TARGET", help="A server; not where files are named.")]
Name = Annotated[str | None, typer.Argument(metavar="NAME", help="A full name, as package.Service.")]
"""The types of the parameters of commands that ask a server or files."""

_EXAMPLE = re.compile(r"::\n\n(?= )")


def flat(body: Callable[..., Any]) -> Callable[..., None]:
    """Return the function of a command as typer takes it.

    A parameter that is a dataclass becomes the parameters that make one; the status that ``body`` returns ends the
    process.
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
        sys.stdout.flush()  # here, where a reader that has gone away is no error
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
        about = f"{about[0].upper()}{about[1:]}."  # as typer writes its own; argparse has it the other way
        declared = typer.Option(*names, help=about, metavar=field.metadata["metavar"], show_default=False)
        parameter = parameters[field.name]
        yield parameter.replace(annotation=Annotated[parameter.annotation, declared])


def help_text(body: Callable[..., Any]) -> str:
    """Return the docstring of a command as its help; a block after ``::`` keeps its lines."""
    paragraphs = _EXAMPLE.sub(":\n\n", inspect.getdoc(body) or "").split("\n\n")
    return "\n\n".join(f"\b\n{text}" if text.startswith("  ") else text for text in paragraphs)
