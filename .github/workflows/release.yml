# Pushing a tag such as v1.2.0 publishes a release, with compiled wheels for any Linux on x86-64 and arm64.
# To do the same by hand: `make release DUALMODE_REPOSITORY=URL`, then `twine upload dist/*`.
name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    uses: ./.github/workflows/ci.yml
    with:
      full: true

  packages:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: |
            3.15
            3.14
            3.13
            3.12
            3.11
      - run: make release
        env:
          DUALMODE_REPOSITORY: ${{ github.server_url }}/${{ github.repository }}
      - uses: actions/upload-artifact@v6
        with:
          name: dist
          path: dist/

  # The arm64 wheels are cross-compiled above and tested here. If one fails, the release goes ahead without them.
  arm64:
    needs: packages
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 30
    strategy:
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14", "3.15"]
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: dist/
      - run: |
          python -m pip install dist/dualmode-*-cp"${VERSION/./}"-*aarch64.whl
          rm -rf dualmode
          dualmode version
          python -c "import dualmode; dualmode.Member().start().close()"
        env:
          VERSION: ${{ matrix.python }}

  publish:
    needs: [tests, packages, arm64]
    if: >-
      !cancelled() && startsWith(github.ref, 'refs/tags/') &&
      needs.tests.result == 'success' && needs.packages.result == 'success'
    runs-on: ubuntu-latest
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: dist/
      - if: needs.arm64.result != 'success'
        run: rm dist/*aarch64.whl
      - uses: pypa/gh-action-pypi-publish@release/v1
