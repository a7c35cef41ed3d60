"""Print the survivors and totals of the area in the current directory, from which mutmut reads its configuration."""

from collections import Counter

from mutmut.mutation.data import SourceFileMutationData
from mutmut.mutation.diff_apply import get_diff_for_mutant
from mutmut.stats import status_by_exit_code
from mutmut.utils.file_utils import walk_mutatable_files


def main() -> None:
    for path in sorted(walk_mutatable_files()):
        results = SourceFileMutationData(path=path)
        results.load()
        statuses = {name: status_by_exit_code[code] for name, code in results.exit_code_by_key.items()}
        if statuses:
            totals = ", ".join(f"{count} {status}" for status, count in Counter(statuses.values()).most_common())
            print(f"{path}: {len(statuses)} mutants, {totals}")
        for name, status in statuses.items():
            if status not in ("killed", "not checked"):
                print(f"  {status}: {name.rpartition('.')[2]}")
                for line in get_diff_for_mutant(name, path=path).splitlines()[2:]:
                    if line.startswith(("-", "+")):
                        print(f"    {line[0]} {line[1:].strip()}")


if __name__ == "__main__":
    main()
