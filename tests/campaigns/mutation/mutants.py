"""The mutants of a function: changed expressions, inverted conditions, and omitted steps and arguments."""

import ast
import re
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from tests.campaigns.mutation.functions import Function, digest_of

#: A line, counted from 1, and a column in characters.
Position = tuple[int, int]
_LOG_CALL = re.compile(r"log\w*(\(.*\))?\.(debug|info|warning|error|exception|critical)$", re.IGNORECASE)


class Edit(NamedTuple):
    """The replacement of a part of a module's text."""

    start: Position
    end: Position
    text: str
    #: Describes the change, if the new text would not show it.
    summary: str = ""

    def apply(self, source: str) -> str:
        """Return the edited module."""
        lines = source.split("\n")
        edited = lines[self.start[0] - 1][: self.start[1]] + self.text + lines[self.end[0] - 1][self.end[1] :]
        return "\n".join([*lines[: self.start[0] - 1], edited, *lines[self.end[0] :]])


#: Returns the edits of the expressions in a module's text, between two lines.
ExpressionEdits = Callable[[str, int, int], Iterable[Edit]]


class Mutant(NamedTuple):
    """One small change to a function."""

    function: Function
    #: The probe of the innermost statement that is changed. Only a test that reaches it can notice the mutant.
    probe: str
    edit: Edit

    @property
    def key(self) -> str:
        """Identifies the mutant across runs, for as long as its function is unchanged."""
        (first, start), (last, end), text, _ = self.edit
        return digest_of(self.function.digest, first - self.function.node.lineno, start, last - first, end, text)


def _span(node: ast.stmt | ast.expr, lines: list[str]) -> tuple[Position, Position]:
    ends = ((node.lineno, node.col_offset), (node.end_lineno, node.end_col_offset))
    start, end = ((line, len(lines[line - 1].encode()[:offset].decode())) for line, offset in ends)
    return start, end


def _is_wording(node: ast.AST) -> bool:
    """Return whether a node is a log call, an assertion or a text with several words."""
    match node:
        case ast.Expr(ast.Call(func)):
            return bool(_LOG_CALL.search(ast.unparse(func)))
        case ast.JoinedStr(values):
            return any(map(_is_wording, values))
        case ast.Constant(str(text)):
            return " " in text
    return isinstance(node, ast.Assert)


def _is_step(statement: ast.stmt) -> bool:
    """Return whether a statement can be omitted without leaving a variable undefined or a result missing."""
    match statement:
        case ast.Assign(targets):
            return not any(
                isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store) for node in ast.walk(targets[0])
            )
        case ast.Return(value):
            return value is None
    return isinstance(statement, ast.Expr | ast.AugAssign | ast.Raise | ast.Delete | ast.Break | ast.Continue)


def _statement_edits(statement: ast.stmt, lines: list[str]) -> Iterator[Edit]:
    if _is_step(statement):
        # Unlike `pass`, this keeps the function's free variables, which the replacement of its code requires.
        yield Edit(*_span(statement, lines), f"if False: {ast.unparse(statement)}")
    elif isinstance(statement, ast.If | ast.While) and not isinstance(statement.test, ast.UnaryOp | ast.Constant):
        yield Edit(*_span(statement.test, lines), f"(not ({ast.unparse(statement.test)}))")


def _argument_edits(call: ast.Call, lines: list[str]) -> Iterator[Edit]:
    """Omit each argument that may be optional. The omission of a required one fails the first test that reaches it."""
    for omitted in (*call.args[1:][-1:], *call.keywords):
        arguments, keywords = ([one for one in group if one is not omitted] for group in (call.args, call.keywords))
        text = ast.unparse(ast.Call(call.func, arguments, keywords))
        yield Edit(*_span(call, lines), text, f"`{ast.unparse(call.func)}` without `{ast.unparse(omitted)}`")


def mutants_of(function: Function, source: str, expression_edits: ExpressionEdits) -> list[Mutant]:
    """Return the mutants of a function's body, except those that change only a message or an annotation."""
    lines = source.split("\n")
    statements = function.statements()
    spans = [_span(statement, lines) for statement in statements]
    wording = [_span(node, lines) for node in ast.walk(function.node) if _is_wording(node)]
    annotations = (getattr(node, name, None) for node in ast.walk(function.node) for name in ("annotation", "returns"))
    wording += [_span(node, lines) for node in annotations if node]
    edits = {edit for statement in statements for edit in _statement_edits(statement, lines)}
    calls = (node for node in ast.walk(function.node) if isinstance(node, ast.Call))
    edits.update(edit for call in calls for edit in _argument_edits(call, lines))
    edits.update(expression_edits(source, function.node.lineno, function.node.end_lineno))
    mutants = []
    for edit in sorted(edits):
        around = [number for number, (start, end) in enumerate(spans) if start <= edit.start and edit.end <= end]
        if around and not any(start <= edit.start and edit.end <= end for start, end in wording):
            mutants.append(Mutant(function, f"{function.digest}:{around[-1]}", edit))
    return mutants
