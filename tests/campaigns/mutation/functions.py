"""The functions of a module, and the probes that show which of their statements a test reaches."""

import ast
import hashlib
from collections.abc import Collection, Iterator
from typing import NamedTuple

Definition = ast.FunctionDef | ast.AsyncFunctionDef
#: A shared mapping also records the statements of child processes, even of those that are killed.
_PREAMBLE = """
with open({path!r}, "r+b") as _probe_file:
    _probes = __import__("mmap").mmap(_probe_file.fileno(), 0)
"""


class Function(NamedTuple):
    """A function or method, with the functions that are nested in it."""

    path: str
    #: The qualified name.
    name: str
    #: Identifies the function across runs. It changes with the function's text, but not with its position.
    digest: str
    node: Definition

    @property
    def first_line(self) -> int:
        """The line of the first decorator, or of `def`, as in `co_firstlineno`."""
        return min(node.lineno for node in (self.node, *self.node.decorator_list))

    def statements(self) -> list[ast.stmt]:
        """Return the statements except docstrings, each before those that it contains."""
        return [node for node in ast.walk(self.node) if isinstance(node, ast.stmt) and not _is_inert(node)][1:]


def digest_of(*parts: object) -> str:
    """Return a short hash of the parts."""
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:12]


def _is_inert(statement: ast.stmt) -> bool:
    return isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)


def _definitions(parent: ast.AST, prefix: str) -> Iterator[tuple[str, Definition]]:
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, Definition):
            yield prefix + node.name, node
        elif isinstance(node, ast.stmt):
            yield from _definitions(node, f"{prefix}{node.name}." if isinstance(node, ast.ClassDef) else prefix)


def functions_of(path: str, source: str, tree: ast.Module | None = None) -> list[Function]:
    """Return the functions of a module that have a statement. `tree` is the parsed source, if the caller has it."""
    lines = source.split("\n")
    functions = (
        Function(path, name, digest_of(path, name, lines[node.lineno - 1 : node.end_lineno]), node)
        for name, node in _definitions(tree or ast.parse(source), "")
    )
    return [function for function in functions if function.statements()]


def with_probes(path: str, source: str, digests: Collection[str], probes: list[str], probe_file: str) -> str:
    """Return a module in which each statement of the given functions first sets its own byte of `probe_file`.

    The name of each new probe, `DIGEST:STATEMENT`, is appended to `probes`, where its index is that of its byte.
    """
    tree = ast.parse(source)
    indexes = {}
    for function in functions_of(path, source, tree):
        if function.digest in digests:
            for number, statement in enumerate(function.statements()):
                indexes[statement] = len(probes)
                probes.append(f"{function.digest}:{number}")
    for node in list(ast.walk(tree)):
        for _, block in ast.iter_fields(node):
            if isinstance(block, list):
                for position in reversed(range(len(block))):
                    if isinstance(block[position], ast.stmt) and block[position] in indexes:
                        block[position:position] = ast.parse(f"_probes[{indexes[block[position]]}] = 1").body
    start = sum(_is_inert(node) or getattr(node, "module", "") == "__future__" for node in tree.body[:2])
    tree.body[start:start] = ast.parse(_PREAMBLE.format(path=probe_file)).body
    return ast.unparse(tree)
