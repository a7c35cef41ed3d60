"""Configuration: one table of options, read from flags, environment variables and a YAML file.

`options.py` declares each option once. Read `load.py` first, which leads a value through these steps:

1. `flags.py`, `environment.py`, `yaml_file.py` and `packaged.py` yield its text and its source (`given.py`).
2. The source with the highest rank wins, and `kinds.py` parses the text into `values.py`.
3. `check.py` refuses invalid values and combinations, and `advice.py` warns of unlikely ones.
4. `resolve.py` turns the values into `settings.py`, which members and proxies read.

`help.py` and `show.py` print the table.

A new option needs a line in `options.py`, `settings.py` and `resolve.py`. `member/assembly.py` or `proxy/start.py`
passes it to each component that uses it. Then `make generate` writes the reference and `embed/options.py`.
"""
