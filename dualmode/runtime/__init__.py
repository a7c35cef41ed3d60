"""Small support modules that every layer may use: logging, metrics, task helpers and platform differences.

Most modules stand alone. These belong together, and the first of each group explains the others:

- Logging: `log.py` formats an event within the limits of `log_text.py`. `log_backlog.py` writes it without waiting for
  its reader, and `log_files.py` reopens and rotates files. `log_limiter.py` thins out repeated lines.
- Memory: `memory_budget.py` counts what a server holds for its clients, and admits claims by `size_classes.py`.
  `memory_monitor.py` compares it with the real usage and the limit from `cgroups.py`.
- Problems: `problems.py` declares them, and components report them through `conditions.py`.
- The operating system: `platform.py`, `directories.py`, `ownership.py` and `systemd.py`.

`metrics.py` has only the types of metrics. A new one is declared in `status/catalogue.py`, and a member supplies its
value in `member/metric_bindings.py`.
"""
