# The compiled wheel, the image, the release packages and other tools.
.PHONY: wheel ci-wheel image compile-if-possible release protos lint-workflows

READY_COMPILED := build/.ready-compiled
# CAN_COMPILE is non-empty if a C compiler and Python's headers are installed.
INCLUDE = $(shell $(BIN)/python -c 'import sysconfig; print(sysconfig.get_path("include"))')
CAN_COMPILE = $(and $(shell command -v cc),$(wildcard $(INCLUDE)/Python.h))

$(READY_COMPILED): $(READY) pyproject.toml hatch_build.py $(shell find dualmode -name '*.py')
	rm -rf build/wheel build/compiled
	DUALMODE_COMPILED=1 $(BIN)/python -m pip wheel --disable-pip-version-check --no-deps --wheel-dir build/wheel .
	$(BIN)/python $(PIP_INSTALL) --no-deps --target build/compiled build/wheel/*.whl
	touch $@

wheel: $(READY_COMPILED) ## build a wheel with the compiled hot path in build/wheel (needs a C compiler)
	@ls build/wheel

# For .ci/run, which lints with this environment while it compiles with the one that BUILD_WITH selects.
ci-wheel: $(if $(BUILD_WITH),,$(READY_DEV))
	$(MAKE) $(BUILD_WITH) compile-if-possible

image: $(READY) ## build the container image in build/image (needs root and buildah; ARGS: --stand-ins needs no registry, --plain is quicker)
	$(BIN)/python -m tools.image $(ARGS)

compile-if-possible: $(READY_DEV)
	$(if $(CAN_COMPILE),$(MAKE) wheel)

release: $(READY_DEV) ## build and try the release packages in dist/ (ARGS=--plain skips the compiled wheels)
	$(BIN)/python -m tools.release $(ARGS)

protos: $(READY_DEV) ## regenerate the descriptors and type stubs from dualmode/api/protos
	$(BIN)/python -m tools.compile_protos

lint-workflows: ## check the GitHub workflows and .ci/run (needs actionlint and shellcheck)
	actionlint .github/workflows/*.yml
	shellcheck .ci/run tests/system/platforms/*.sh
