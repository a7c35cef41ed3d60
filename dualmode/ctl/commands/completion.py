"""The `completion` command, which prints a shell's completion script."""

from __future__ import annotations

from functools import partial
from typing import Final

from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import boolean
from dualmode.ctl.invocation.call import Call

_BASH: Final = """\
_NAME_complete() {
  local kind word IFS=$'\\n'
  COMPREPLY=()
  while IFS=, read -r kind word; do
    if [[ $kind == file ]]; then compopt -o default; else COMPREPLY+=("$word"); fi
  done < <(COMP_WORDS="${COMP_WORDS[*]}" COMP_CWORD=$COMP_CWORD VARIABLE=bash_complete "$1")
}
complete -F _NAME_complete NAME"""

_ZSH: Final = """\
#compdef NAME
_NAME_complete() {
  local kind word description
  local -a found
  while read -r kind && read -r word && read -r description; do
    if [[ $kind == file ]]; then compset -P '*='; _files; return; fi
    found+=("${word//:/\\\\:}:${description#_}")
  done < <(COMP_WORDS="${words[*]}" COMP_CWORD=$((CURRENT - 1)) VARIABLE=zsh_complete "$words[1]")
  _describe NAME found
}
compdef _NAME_complete NAME"""

_FISH: Final = """\
function _NAME_complete
  for line in (COMP_WORDS=(commandline -cp) COMP_CWORD=(commandline -ct) VARIABLE=fish_complete NAME)
    set -l parts (string split -m 1 , -- $line)
    if test $parts[1] = file
      __fish_complete_path (string replace -r '^-[^=]*=' '' -- $parts[2])
    else
      echo $parts[2]
    end
  end
end
complete --no-files --command NAME --arguments '(_NAME_complete)'"""

#: Each shell's script, and the command that loads it.
_SHELLS: Final = {
    "bash": (_BASH, "source <({} completion bash)"),
    "zsh": (_ZSH, "source <({} completion zsh)"),
    "fish": (_FISH, "{} completion fish | source"),
}


def _print(script: str, call: Call, words: tuple[str, ...], no_descriptions: bool) -> None:
    program = call.program.split()[0]
    print(script.replace("VARIABLE", f"_{program.upper()}_COMPLETE").replace("NAME", program))


COMPLETION: Final = Command(
    "completion",
    help="Print a shell completion script.",
    commands=[
        Command(
            shell,
            partial(_print, script),
            help=f"Print the completion script for {shell}. Load it with: {load_command.format('dualmode ctl')}",
            flags=[boolean("no-descriptions", "Ignored; accepted for compatibility with etcdctl.")],
        )
        for shell, (script, load_command) in _SHELLS.items()
    ],
)
