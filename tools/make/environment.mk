# The virtual environment, which each target creates on first use.
# PYTHON=path selects an interpreter. The default is one on the PATH, preferably with RocksDB, or else one that uv provides.
IS_SUPPORTED := import sys; sys.exit(sys.version_info < (3, 11) or "t" in sys.abiflags)
HAS_ROCKSDB := import sys; sys.exit(not (3, 11) <= sys.version_info < (3, 15) or "t" in sys.abiflags)
first-python = $(shell for name in python3 python3.14 python3.13 python3.12 python3.11 python3.15; do \
  $$name -c '$(1)' 2>/dev/null && echo $$name && break; done)
INTERPRETER = $(or $(PYTHON),$(call first-python,$(HAS_ROCKSDB)),$(call first-python,$(IS_SUPPORTED)))
# uv's installer puts it in ~/.local/bin, which is on the PATH only in the next shell.
UV = $(firstword $(shell command -v uv) $(wildcard $(HOME)/.local/bin/uv))
# Where uv is installed if the machine has neither it nor a supported Python.
OWN_UV := build/uv
NO_PYTHON := Python is not on the PATH. Pass PYTHON=path, or install uv, through which make gets one: \
  curl -LsSf https://astral.sh/uv/install.sh | sh
NO_VENV := Cannot create a virtual environment. On Debian and Ubuntu, install python3-venv, and repeat this command.
VENV := .venv
BIN := $(VENV)/bin
READY := $(VENV)/.ready-run
READY_TEST := $(VENV)/.ready-test
READY_DEV := $(VENV)/.ready-dev

PIP_INSTALL = -m pip install --quiet --disable-pip-version-check
python-venv = $(1) -m venv $(2) || { echo "$(NO_VENV)" >&2; exit 1; }
uv-venv = echo "Getting Python 3.13 through uv."; $(1) venv --quiet --seed --allow-existing --python 3.13 $(VENV)

define install-uv
$(if $(shell command -v python3),,$(error $(NO_PYTHON)))
@echo "dualmode needs Python 3.11 or later. Installing uv into $(OWN_UV), to download one."
@$(call python-venv,python3,--clear $(OWN_UV))
$(OWN_UV)/bin/python $(PIP_INSTALL) uv
endef

# An earlier attempt may have left links to another interpreter, or a part of pip.
define create-venv
[ ! -e $(VENV)/pyvenv.cfg ] || rm -rf $(BIN)/python* $(VENV)/.ready-* $(addprefix $(VENV)/lib/*/site-packages/,pip pip-*)
$(if $(INTERPRETER)$(UV),,$(install-uv))
@$(if $(INTERPRETER),$(call python-venv,$(INTERPRETER),$(VENV)),$(call uv-venv,$(or $(UV),$(OWN_UV)/bin/uv)))
endef

HAS_VENV = $(shell { $(BIN)/python -c '$(IS_SUPPORTED)' && $(BIN)/python -m pip install --help; } >/dev/null 2>&1 && echo yes)
# pip takes a package for installed once its metadata is unpacked, but writes INSTALLER only after all other files.
# Most modules are never imported, and compiling them all would double the time.
define install
@$(if $(HAS_VENV),,$(create-venv))
@[ ! -e $(VENV)/pyvenv.cfg ] || for package in $(VENV)/lib/*/site-packages/*.dist-info; do \
  [ -e "$$package/INSTALLER" ] || rm -rf "$$package"; done
$(BIN)/python $(PIP_INSTALL) --no-compile -c requirements/locked.txt -e $(1)
@touch $@ $(READY) $(2)
endef
unexport PYTHONDONTWRITEBYTECODE

# An upgrade of the system can remove the interpreter of a finished environment.
.PHONY: $(if $(realpath $(BIN)/python),,$(READY) $(READY_TEST) $(READY_DEV))

$(READY): pyproject.toml requirements/locked.txt
	$(call install,.)

$(READY_TEST): pyproject.toml requirements/locked.txt
	$(call install,'.[test]')

$(READY_DEV): pyproject.toml requirements/locked.txt
	$(call install,'.[dev]',$(READY_TEST))
