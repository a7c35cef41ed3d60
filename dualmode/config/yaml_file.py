"""Options from a YAML file in etcd's format.

Keys are flag names, except in etcd's nested groups (client-transport-security, peer-transport-security, socket-options
and discovery-config). Unknown and duplicate keys are errors here, although etcd ignores them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

import yaml

from dualmode.config.file_text import lookalike
from dualmode.config.given import RawValue, ReadResult, Source, hint
from dualmode.config.kinds import parse_integer
from dualmode.config.option import Option
from dualmode.config.options import BY_YAML_PATH, YAML_GROUPS

_NULL = "tag:yaml.org,2002:null"
_QUOTED_OR_TAB = re.compile(r"""\"(?:[^"\\]|\\.)*"|'[^']*'|\t""", re.DOTALL)


def parse_file(text: str, path: str) -> ReadResult:
    """Parse the YAML document `text`, collecting errors in the result. `path` is used only in messages."""
    result = ReadResult()
    try:
        root = yaml.compose(_without_tabs(text), yaml.SafeLoader)
    except yaml.YAMLError as error:
        result.errors.append(f"{path}: invalid YAML: {_cause(error, text)}")
        return result
    except RecursionError:
        result.errors.append(f"{path}: nested too deeply")
        return result
    if root is None:
        result.notices.append(f"{path}: the file is empty")
        return result
    if isinstance(root, yaml.MappingNode):
        _read_group(root, (), path, result)
        _report_conflicts(result)
    else:
        found = lookalike(text, root.end_mark.line + 1)
        result.errors.append(f"{path}: {found or 'expected keys and values (name: default)'}")
    return result


def _without_tabs(text: str) -> str:
    """Replace the tabs that YAML allows but PyYAML rejects with spaces.

    Tabs in quoted strings are kept. So are tabs in block indentation, which YAML forbids too.
    """
    if "\t" not in text:
        return text
    if text.lstrip().startswith("{"):
        return _QUOTED_OR_TAB.sub(lambda found: " " if found[0] == "\t" else found[0], text)
    return "\n".join(map(_replace_tabs, text.split("\n")))


def _replace_tabs(line: str) -> str:
    """Replace the tabs before the line's first quote with spaces, and strip trailing tabs."""
    if line.lstrip(" ")[:1] in ("", "\t"):
        return line
    head = re.split("[\"']", line, maxsplit=1)[0]
    line = head.replace("\t", " ") + line[len(head) :]
    return line.rstrip("\t")


def _read_group(mapping: yaml.MappingNode, group: tuple[str, ...], path: str, result: ReadResult) -> None:
    """Read the options in `mapping` into `result`. `group` is the mapping's key path, empty at the top level."""
    known = {yaml_path[-1] for yaml_path in BY_YAML_PATH.keys() | YAML_GROUPS if yaml_path[:-1] == group}
    for key, node, location in _pairs(mapping, path, group, result):
        yaml_path = (*group, key.lower())  # Go's decoder is also case-insensitive.
        if yaml_path in YAML_GROUPS:
            if isinstance(node, yaml.MappingNode):
                _read_group(node, yaml_path, path, result)
            elif node.tag != _NULL:
                result.errors.append(f"{location}: expected a group of keys")
        elif yaml_path in BY_YAML_PATH:
            _add_option(BY_YAML_PATH[yaml_path], node, location, result)
        else:
            result.errors.append(f"{location}: unknown key{hint(key, sorted(known))}")


def _pairs(
    mapping: yaml.MappingNode, path: str, group: tuple[str, ...], result: ReadResult
) -> Iterator[tuple[str, yaml.Node, str]]:
    """Yield each key with its value and location. A duplicate key is recorded as an error and skipped."""
    seen: dict[str, int] = {}
    for key_node, node in mapping.value:
        line = key_node.start_mark.line + 1
        key = key_node.value if isinstance(key_node, yaml.ScalarNode) else "?"
        location = f"{path} line {line}, {'.'.join((*group, key))}"
        if key.lower() in seen:
            result.errors.append(f"{location}: duplicate key, first set on line {seen[key.lower()]}")
            continue
        seen[key.lower()] = line
        yield key, node, location


def _add_option(option: Option, node: yaml.Node, location: str, result: ReadResult) -> None:
    if node.tag == _NULL:
        return  # an empty value means unset, as in etcd's sample file
    text = _text(option, node)
    if text is None:
        result.errors.append(f"{location}: expected a {option.kind.name}, not a nested value")
        return
    result.given.append(RawValue(option, text, Source("file", location)))


def _text(option: Option, node: yaml.Node) -> str | None:
    """Return the node's value as flag text, or None if it is neither a scalar nor a list of scalars.

    Scalars are taken literally, because YAML's type conversion would alter names such as 01 or 0767704.
    """
    if isinstance(node, yaml.SequenceNode):
        items = node.value
        return ",".join(item.value for item in items) if all(isinstance(i, yaml.ScalarNode) for i in items) else None
    if not isinstance(node, yaml.ScalarNode):
        return None
    value = str(node.value)
    if option.kind.from_number is not None and node.style is None:
        try:
            return option.kind.from_number(parse_integer(value))
        except ValueError:
            return value  # text such as 10s, which the option's parser validates
    return value


def _report_conflicts(result: ReadResult) -> None:
    """Record an error for each option that two keys, such as an alias and its name, set to different values."""
    first: dict[str, RawValue] = {}
    for raw in result.given:
        other = first.setdefault(raw.option.name, raw)
        if raw.text != other.text:
            result.errors.append(f"{raw.source}: {other.source} sets --{raw.option.name} to a different value")


def _cause(error: yaml.YAMLError, text: str) -> str:
    mark = getattr(error, "problem_mark", None)
    problem = getattr(error, "problem", None) or str(error).splitlines()[0]
    if mark is None:
        return str(problem)
    if "'\\t'" in problem:
        return f"line {mark.line + 1} begins with a tab: YAML is indented with spaces"
    if "'`'" in problem:
        return f"line {mark.line + 1} starts with a backtick; remove the Markdown code fence"
    return lookalike(text, mark.line + 1) or f"line {mark.line + 1}: {problem}"
