"""The changes to expressions, such as `<` for `<=`, which come from mutmut. Only `make mutation` installs it."""

from collections.abc import Iterator

import libcst
from libcst.metadata import MetadataWrapper, PositionProvider
from mutmut.mutation.mutators import mutation_operators

from tests.campaigns.mutation.mutants import Edit

#: An assignment of None nearly always raises a TypeError, and a string needs only one change.
_UNUSED = ("assignment", "string.lower", "string.upper", "match")


def expression_edits(source: str, first_line: int, last_line: int, *, drops_arguments: bool) -> Iterator[Edit]:
    """Yield the edits of the function between two lines of a module."""
    unused = _UNUSED if drops_arguments else (*_UNUSED, "argument.removal")
    text = "\n".join(source.split("\n")[first_line - 1 : last_line]) + "\n"
    heading = "if True:\n" if text.startswith(" ") else ""
    shift = first_line - 1 - heading.count("\n")
    wrapper = MetadataWrapper(libcst.parse_module(heading + text), unsafe_skip_copy=True)
    for node, place in wrapper.resolve(PositionProvider).items():
        for kind, name, operator in mutation_operators:
            if isinstance(node, kind) and name not in unused:
                for changed in operator(node):
                    start, end = ((at.line + shift, at.column) for at in (place.start, place.end))
                    yield Edit(start, end, _text_of(changed, wrapper.module))


def _text_of(node: libcst.CSTNode, module: libcst.Module) -> str:
    """Return the text for a node's position, which excludes the parentheses and the spaces around it."""
    if isinstance(node, libcst.BaseExpression):
        text = module.code_for_node(node.with_changes(lpar=[libcst.LeftParen()], rpar=[libcst.RightParen()]))
        return text if "\n" in text or isinstance(node, libcst.BooleanOperation | libcst.NamedExpr) else text[1:-1]
    return module.code_for_node(node).strip()
